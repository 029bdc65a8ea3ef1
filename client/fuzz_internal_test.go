package limpet

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
)

// An assignment contains inputs and metadata from other programs. The task must get them, or the
// attempt must fail with an error.
func FuzzAssignment(f *testing.F) {
	const token = "e30.eyJzdWIiOiJ0In0.c2ln"
	c, err := New(WithToken(token), WithEndpoints("127.0.0.1:1"))
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = c.Close() })
	type in struct {
		N    int
		Text string
		More map[string]any
	}
	flow := NewWorkflow[in](c, "flow")
	NewTask(flow, "task", func(ctx Context, in in) (any, error) {
		_, _ = ctx.Metadata(), ctx.RetryCount()
		return in, nil
	})
	w, err := NewWorker(c, "w", WithWorkflows(flow), WithoutGossip())
	if err != nil {
		f.Fatal(err)
	}
	for _, payload := range []string{`{"input":{"N":20,"Text":"a"},"parents":{"a":{"b":1}}}`, `{"input":null}`, `[]`, `{"input":{"N":"x"}}`} {
		raw, err := proto.Marshal(&compat.AssignedAction{ActionId: "flow:task", TaskName: "task", ActionPayload: payload, AdditionalMetadata: new(`{"traceparent":"x"}`)})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		var a compat.AssignedAction
		if proto.Unmarshal(raw, &a) != nil {
			return
		}
		a.ActionId = "flow:task"
		if out, err := w.callHandler(t.Context(), &a, nil, nil, new(execution)); (out == nil) == (err == nil) {
			t.Errorf("payload %q: got output %v and error %v, want exactly one of them", a.GetActionPayload(), out, err)
		}
	})
}
