package call_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const pastRunID = "00000000-0000-7000-8000-000000000001"

// historyNode is a node without runs in memory. It finds the same run in its history for every ID.
type historyNode struct {
	clusterapi.Backend

	run     *state.Archived
	copies  int // how often PastRows visits the run
	err     error
	lookups int
}

func newHistoryNode() *historyNode {
	return &historyNode{run: &state.Archived{Run: &state.Run{ID: pastRunID, Tenant: "own", Status: state.Failed}}}
}

func (*historyNode) View() state.View { return fsm.NewMachine().View() }

func (n *historyNode) Past(context.Context, state.TenantID, string) (*state.Archived, error) {
	n.lookups++
	return n.run, n.err
}

func (n *historyNode) PastRows(_ state.RunEnd, _ runindex.TagFilter, visit runindex.Visitor) error {
	for i := 0; i < n.copies && transporttest.VisitRow(n.run, visit); i++ {
	}
	return n.err
}

func (*historyNode) IsHistoryComplete() bool { return true }

func (n *historyNode) visitPast(ctx context.Context, visit func(*call.PastRun) bool) (*state.RunEnd, error) {
	return (&call.Cluster{Backend: n}).VisitPast(ctx, n.View(), runfilter.New("own"), state.RunEnd{}, visit)
}

func TestOnlyOwnRunsAreFoundInTheHistory(t *testing.T) {
	for name, c := range map[string]struct {
		tenant  state.TenantID
		err     error
		isFound bool
		want    codes.Code
	}{
		"the owner":           {"own", nil, true, codes.OK},
		"another tenant":      {"other", nil, false, codes.OK},
		"a node that is down": {"own", clusterapi.ErrOnlyOnSilentNodes, false, codes.NotFound},
		"a busy node":         {"own", &cpubudget.BusyError{}, false, codes.ResourceExhausted},
		"a broken disk":       {"own", io.ErrUnexpectedEOF, false, codes.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			n := newHistoryNode()
			n.err = c.err
			view, run, err := call.Past(t.Context(), n, c.tenant, pastRunID)
			transporttest.WantError(t, err, transporttest.Error{Code: c.want})
			if _, inView := view.Run(pastRunID); inView != c.isFound || (run != nil) != c.isFound {
				t.Errorf("got the run %v, in the view: %t; want it found: %t", run, inView, c.isFound)
			}
			if left := call.RemovePastRuns(t.Context(), n, c.tenant, []string{pastRunID}); (len(left) == 0) != c.isFound {
				t.Errorf("%q remain to be cancelled", left)
			}

			want := transporttest.Error{Code: codes.NotFound, Field: "run_id", Got: pastRunID}
			if c.isFound {
				want.Code, want.Names = codes.FailedPrecondition, []string{"FAILED"}
			}
			transporttest.WantError(t, call.RefusalForPastRun(t.Context(), n, c.tenant, &fsm.Refusal{Code: fsm.CodeNotFound, Field: "run_id", Got: pastRunID}), want)
		})
	}
}

func TestSearchesInTheHistoryAreLimited(t *testing.T) {
	n := newHistoryNode()
	for _, no := range []*fsm.Refusal{nil, {Code: fsm.CodeInvalid, Got: pastRunID}, {Code: fsm.CodeNotFound, Got: "billing"}} {
		if got := call.RefusalForPastRun(t.Context(), n, "own", no); got != no || n.lookups != 0 {
			t.Errorf("%v became %v after %d searches, want it unchanged without a search", no, got, n.lookups)
		}
	}
	n.run = nil
	if left := call.RemovePastRuns(t.Context(), n, "own", slices.Repeat([]string{pastRunID}, 103)); len(left) != 103 || n.lookups != 1 {
		t.Errorf("%d of 103 unknown IDs remain after %d searches, want all after one", len(left), n.lookups)
	}
}

func TestASearchReadsAllRowsButOnlySomeRecords(t *testing.T) {
	const mebibyte = 1 << 20
	for _, c := range []struct {
		copies, size, visits int
		loads, resumes       bool
	}{{60_000, 1000, 60_000, false, false}, {49_999, 1000, 49_999, true, false}, {60_000, 1000, 50_000, true, true}, {512, mebibyte, 512, true, false}, {600, mebibyte, 513, true, true}} {
		n, visits := newHistoryNode(), 0
		n.copies, n.run.Run.Input = c.copies, make([]byte, c.size-n.run.Size())
		resume, err := n.visitPast(t.Context(), func(p *call.PastRun) bool {
			if visits++; c.loads {
				p.Load()
			}
			return true
		})
		if err != nil || (resume != nil) != c.resumes || visits != c.visits {
			t.Errorf("%+v: got %d visits, the position %v, and the error %v", c, visits, resume, err)
		}
	}
}

func TestIncompleteReadOfTheHistoryIsAnError(t *testing.T) {
	n, visits := newHistoryNode(), 0
	n.copies = 5
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	_, err := n.visitPast(ctx, func(*call.PastRun) bool { visits++; leave(); return true })
	if !errors.Is(err, context.Canceled) || visits != 1 {
		t.Errorf("after the caller has left: got %d visits and the error %v, want 1 and a cancellation", visits, err)
	}
	n.err = io.ErrUnexpectedEOF
	_, err = n.visitPast(t.Context(), func(*call.PastRun) bool { return true })
	transporttest.WantError(t, err, transporttest.Unavailable(n.err))
}

// The runs of a restored backup have old dates, but come first in the history.
func TestSearchForATimeContinuesAfterRestoredRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		c.Advance(24 * time.Hour)
		v := c.View()
		ended := func(id state.RunID, position, date time.Duration) *state.Run {
			wall := v.Wall() - int64(date)
			return &state.Run{ID: id, Tenant: "own", Status: state.Failed, FinishedAt: v.Now().Add(-position), CreatedWall: wall, FinishedWall: wall}
		}
		n := &rowsNode{runs: []*state.Run{ended("restored", time.Minute, 12*time.Hour), ended("morning", time.Hour, time.Hour), ended("old", 7*time.Hour, 7*time.Hour), nil}}
		f := runfilter.New("own")
		f.Since = v.Wall() - int64(6*time.Hour)
		var found []state.RunID
		_, err := (&call.Cluster{Backend: n}).VisitPast(t.Context(), v, f, state.RunEnd{}, func(p *call.PastRun) bool {
			found = append(found, p.End.Run)
			return true
		})
		if err != nil || !slices.Equal(found, []state.RunID{"morning"}) {
			t.Errorf("found %q with the error %v, want the run of the morning", found, err)
		}
	})
}

// rowsNode is a node with the given history. A search must end before it reaches a nil run.
type rowsNode struct {
	historyNode

	runs []*state.Run
}

func (n *rowsNode) PastRows(_ state.RunEnd, _ runindex.TagFilter, visit runindex.Visitor) error {
	for _, r := range n.runs {
		if r == nil {
			return io.ErrUnexpectedEOF
		}
		if !transporttest.VisitRow(&state.Archived{Run: r}, visit) {
			break
		}
	}
	return nil
}
