package rpc_test

import (
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// In an earlier build, the event type depended on the error text. A task whose own error looked like the error of a
// timeout was reported as timed out.
func TestErrorTextIsNotTakenForTimeout(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		for _, text := range []string{"TIMED_OUT: Task exceeded timeout of 1m0s", "SCHEDULE_TIMEOUT: task \"w\" waited"} {
			run := f.trigger("w")
			f.stream.Failed(t, f.stream.Next(t), text)
			events := followRun(t, f.client, string(run))
			for end := false; !end; {
				e, err := events.Recv()
				if err != nil {
					t.Fatal(err)
				}
				end = e.GetHangup()
				if kind := e.GetEventType(); kind != compat.ResourceEventType_RESOURCE_EVENT_TYPE_STARTED && kind != compat.ResourceEventType_RESOURCE_EVENT_TYPE_FAILED {
					t.Errorf("error %q was reported as %s", text, kind)
				}
			}
		}
	})
}
