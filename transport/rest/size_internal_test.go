package rest

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// fixedViewNode is a backend with a fixed view and an empty history.
type fixedViewNode struct {
	clusterapi.Backend
	view state.View
}

func (s fixedViewNode) View() state.View { return s.view }

func (s fixedViewNode) PastRows(state.RunEnd, runindex.TagFilter, runindex.Visitor) error { return nil }

func (s fixedViewNode) IsHistoryComplete() bool { return true }

const testTenant = "11111111-1111-4111-8111-111111111111"

// newServerWithRuns returns the server of a node that has the given number of runs. All of them have the same input and
// metadata as the spec like.
func newServerWithRuns(t *testing.T, number int, like *limpetv1.RunSpec) *server {
	t.Helper()
	def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: "a"}}})
	if err != nil {
		t.Fatal(err)
	}
	m, id := fsm.NewMachine(), func(i int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012x", i) }
	cmds := []fsm.Command{
		{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: testTenant, ClusterId: "c", KeyId: "k", Key: []byte{1}}}},
		{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: testTenant, WorkflowId: id(1), VersionId: id(2), Definition: def}}},
	}
	for i := range number { // the runs share their payloads in memory
		cmds = append(cmds, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: testTenant, Runs: []*limpetv1.RunSpec{{RunId: id(100 + i), Workflow: "w", Input: like.GetInput(), Metadata: like.GetMetadata()}},
		}}})
	}
	for _, r := range m.ApplyCommands(cmds).Results {
		if r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
	}
	node := fixedViewNode{view: m.View()}
	return &server{Config: Config{Backend: node}, calls: &call.Cluster{Backend: node}}
}

// In an earlier build, a list contained the payloads of all its rows, up to 10,000 payloads of 4 MB, and was built in
// memory as a whole.
func TestAnswerSizeIsLimited(t *testing.T) {
	const size = 1 << 20
	s := newServerWithRuns(t, maxAnswerSize/size+1, &limpetv1.RunSpec{Input: []byte(`"` + strings.Repeat("x", size) + `"`)})
	for query, isTooLarge := range map[string]bool{
		"limit=10000": true, "limit=10000&only_tasks=true": true, "limit=10000&include_payloads=false": false, "limit=10": false,
	} {
		_, err := s.listRuns(httptest.NewRequestWithContext(t.Context(), "GET", "/?"+query, nil), testTenant)
		if isTooLarge && !transporttest.Invalid("answer").Matches(err) || !isTooLarge && err != nil {
			t.Errorf("query %s: got the error %v, want one about the size: %t", query, err, isTooLarge)
		}
	}
}
