package rpc_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A worker and a subscriber don't read their streams, and get more than the connections can buffer. Other clients of
// the same node must not be delayed.
func TestSlowReaderDelaysNoOtherClient(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("slow"), oneTaskWorkflow("fast")).withWorker("fast:fast")
		slow := f.node.Client(t)
		large := `"` + strings.Repeat("x", 1<<20) + `"`

		var early []state.RunID
		for range 4 { // results for the subscriber that doesn't read
			run := f.trigger("fast")
			early = append(early, run)
			a := f.stream.Next(t)
			f.stream.Started(t, a)
			f.stream.Completed(t, a, large)
		}
		unread := subscribe(t, slow, early...)
		slow.Listen(t, slow.Register(t, workerRequest("slow:slow")))
		for range 4 { // tasks for the worker that doesn't read
			slow.Trigger(t, triggerRequest("slow", `{"x":`+large+`}`))
		}
		for range 50 {
			run := f.trigger("fast")
			results1 := subscribe(t, f.client, run)
			a := f.stream.Next(t)
			f.stream.Started(t, a)
			f.stream.Completed(t, a, `{}`)
			if got := resultsByTask(results1.next()); got["fast"] != `{}` {
				t.Fatalf("got result %v", got)
			}
		}
		for range early { // the slow subscriber must still get all its results
			if got := resultsByTask(unread.next()); got["fast"] != large {
				t.Fatalf("the slow subscriber got a result of %d bytes", len(got["fast"]))
			}
		}
	})
}
