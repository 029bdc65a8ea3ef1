package session_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
)

// If a parent's output is not an object, one SDK loses the task's whole input. Another SDK treats some values as a
// missing output.
func TestParentOutputIsAdaptedToSDK(t *testing.T) {
	for output, want := range map[string]struct{ python, typescript, golang string }{
		`{"a":1}`: {`{"a":1}`, `{"a":1}`, `{"a":1}`},
		` {}`:     {` {}`, ` {}`, ` {}`},
		`[1]`:     {`{}`, `[1]`, `[1]`},
		`"x"`:     {`{}`, `"x"`, `"x"`},
		`true`:    {`{}`, `true`, `true`},
		`null`:    {`{}`, `{}`, `null`},
		`false`:   {`{}`, `{}`, `false`},
		`0`:       {`{}`, `{}`, `0`},
		`""`:      {`{}`, `{}`, `""`},
		``:        {`{}`, `{}`, `{}`},
	} {
		for sdk, want := range map[string]string{"PYTHON": want.python, "typescript": want.typescript, "go": want.golang} {
			t.Run(sdk+" "+output, func(t *testing.T) {
				testkit.AtOnce(t, func(t *testing.T) {
					b := newTestNode(t, session.Config{})
					s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{Sdk: sdk}))
					b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "x", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:w"}, {Name: "b", Action: "w:w", Parents: []string{"a"}}}})
					b.startRun("a", "x")
					b.reportAttemptEnd(s.next(), output)
					if got, want := s.next().GetActionPayload(), `{"input":{},"triggered_by":"manual","parents":{"a":`+want+`},"triggers":{"filter_payload":null},"user_data":null,"overrides":null}`; got != want {
						t.Errorf("got payload %s, want %s", got, want)
					}
				})
			})
		}
	}
}
