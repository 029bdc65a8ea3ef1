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
					f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
						TenantId: string(f.cluster.Tenant), Workflow: "w", Cancelled: limpetv1.Cancelled_CANCELLED_ERROR,
					}}})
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
