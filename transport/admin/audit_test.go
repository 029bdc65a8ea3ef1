package admin_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// failingNode is a node that returns err from all calls that remove a node or change the leader. The cluster stays as it
// is.
type failingNode struct {
	*transporttest.Node
	err error
}

func (m *failingNode) RemoveNode(context.Context, state.NodeID, bool) error { return m.err }
func (m *failingNode) TransferLeadership(context.Context) error             { return m.err }
func (m *failingNode) Leave(context.Context) error                          { return m.err }

func TestAuditOfRunsAndNodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		m := &failingNode{Node: b.node}
		b.admin = admin.New(admin.Config{Backend: m, Leaver: m, Hub: b.node.Hub, Now: b.cluster.Wall})
		self, id := string(b.node.Name()), string(run)
		did := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		_, err := b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: id})
		did(err)
		_, err = b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: id}) // the run has already been cancelled, so this changes nothing
		did(err)
		_, err = b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: id})
		did(err)
		_, err = b.admin.RemoveNode(b.ctx, &limpetv1.RemoveNodeRequest{Name: "node-9", Force: true})
		did(err)
		_, err = b.admin.LeaveCluster(b.ctx, &limpetv1.LeaveClusterRequest{})
		did(err)
		_, err = b.admin.TransferLeadership(b.ctx, &limpetv1.TransferLeadershipRequest{})
		did(err)
		m.err = fmt.Errorf("node-7: %w", clusterapi.ErrNoNode)
		_, err = b.admin.RemoveNode(b.ctx, &limpetv1.RemoveNodeRequest{Name: "node-7"})
		if no, ok := apierror.RefusalOf(err); !ok || no.Code != fsm.CodeNotFound {
			t.Errorf("remove an unknown node: got error %v, want a refusal with CodeNotFound", err)
		}
		m.err = errors.New("it would cost the quorum")
		_, err = b.admin.RemoveNode(b.ctx, &limpetv1.RemoveNodeRequest{Name: "node-8"})
		if no, ok := apierror.RefusalOf(err); !ok || no.Code != fsm.CodeConflict {
			t.Errorf("remove a node that the quorum needs: got error %v, want a refusal with CodeConflict", err)
		}
		if _, err = b.admin.LeaveCluster(b.ctx, &limpetv1.LeaveClusterRequest{}); err == nil {
			t.Error("LeaveCluster returned no error although the node could not leave")
		}
		list, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{})
		did(err)
		var got []string
		for _, a := range slices.Backward(list.GetActs()) {
			got = append(got, a.GetAction()+" "+a.GetTarget()+" by "+a.GetActor()+": "+a.GetReason())
		}
		want := []string{
			"run cancel " + id + " by token t-1: cancelled by an operator",
			"run replay " + id + " by token t-1: ",
			"cluster remove node-9 by token t-1: forced",
			"cluster leave " + self + " by token t-1: ",
			"cluster transfer-leader  by token t-1: ",
			"cluster leave " + self + " by token t-1: ",
			"cluster leave: failed " + self + " by token t-1: it would cost the quorum",
		}
		if !slices.Equal(got, want) {
			t.Errorf("got audit log %q, want %q", got, want)
		}
	})
}
