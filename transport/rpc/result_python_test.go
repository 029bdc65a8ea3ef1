package rpc_test

import (
	"encoding/json"
	"testing"

	"google.golang.org/grpc"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestResultOfRunThatALimitCancels(t *testing.T) {
	const python = "grpc-python-asyncio/1.85.1"
	for name, c := range map[string]struct {
		agent      string
		workers    []string // versions of the Python SDK
		wantsError bool     // the setting cancelled=error
		isEmpty    bool
	}{
		"Python SDK 2":      {agent: python, workers: []string{"2.0.3"}, isEmpty: true},
		"both Python SDKs":  {agent: python, workers: []string{"2.0.3", "1.43.1"}},
		"no Python workers": {agent: python},
		"cancelled=error":   {agent: python, workers: []string{"2.0.3"}, wantsError: true},
		"TypeScript":        {agent: "grpc-node-js/1.14.0", workers: []string{"2.0.3"}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				limited := workflowWithTasks("w", "a", "b<a")
				limited.ConcurrencyArr = []*compatv1.Concurrency{{Expression: "'all'", LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_CANCEL_NEWEST)}}
				f := newFixture(t, limited)
				for _, version := range c.workers {
					r := workerRequest("w:a", "w:b")
					r.RuntimeInfo = &compat.RuntimeInfo{Language: new(compat.SDKS_PYTHON), SdkVersion: &version}
					f.client.Register(t, r)
				}
				if c.wantsError {
					f.setCancelled(limpetv1.Cancelled_CANCELLED_ERROR)
				}
				f.trigger("w")
				for _, r := range subscribe(t, f.node.Client(t, grpc.WithUserAgent(c.agent)), f.trigger("w")).next().GetResults() {
					failsInSDK1 := r.GetError() != "" || r.GetOutput() != "" && !json.Valid([]byte(r.GetOutput()))
					if r.Error == nil || (r.GetError() == "") != c.isEmpty || !failsInSDK1 {
						t.Errorf("got the result %v", r)
					}
				}
			})
		})
	}
}

// The SDK 2 raises CancelledRunError if all errors are empty. The SDK 1 then fails, because the output is no JSON.
func TestRunThatACallerCancelsFailsInBothPythonSDKs(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, workflowWithTasks("w", "a", "b<a"))
		run := f.trigger("w")
		f.cancel(string(run))
		for _, r := range subscribe(t, f.node.Client(t, grpc.WithUserAgent("grpc-python-asyncio/1.85.1")), run).next().GetResults() {
			if r.Error == nil || r.GetError() != "" || r.GetOutput() == "" || json.Valid([]byte(r.GetOutput())) {
				t.Errorf("got the result %v", r)
			}
		}
	})
}
