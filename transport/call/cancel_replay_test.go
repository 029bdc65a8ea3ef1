package call_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// echoingNode is a node that reports all IDs of a command as changed. Its second command ends with secondErr, unless that is nil.
type echoingNode struct {
	*laggingNode
	secondErr error
}

func (n echoingNode) ProposeWithin(_ context.Context, _ time.Duration, cmd fsm.Command) (fsm.Result, error) {
	if n.proposed = append(n.proposed, cmd); len(n.proposed) == 2 && n.secondErr != nil {
		return fsm.Result{}, n.secondErr
	}
	return fsm.Result{IDs: slices.Concat(cmd.GetCancelTasks().GetIds(), cmd.GetReplayTasks().GetIds())}, nil
}

func TestManyRunsAreChangedInSeveralCommands(t *testing.T) {
	var ids []string
	for i := range 2345 {
		ids = append(ids, fmt.Sprintf("00000000-0000-7000-8000-%012d", i))
	}
	progress := []string{"1000", "2345", "1345", ids[1000]}
	for _, c := range []struct {
		secondErr  error
		want       transporttest.Error
		retryAfter time.Duration
	}{
		{},
		{context.DeadlineExceeded, transporttest.Error{Code: codes.Unavailable, Names: progress}, 0},
		{&clusterapi.SaturatedError{After: time.Second}, transporttest.Error{Code: codes.ResourceExhausted, Names: progress}, time.Second},
	} {
		for _, replay := range []bool{false, true} {
			node := echoingNode{&laggingNode{applied: fsm.NewMachine(), committed: fsm.NewMachine()}, c.secondErr}
			d := &call.Cluster{Backend: node}
			change := d.CancelTasks
			if replay {
				change = d.ReplayTasks
			}
			got, err := change(request.WithID(t.Context(), "m", &auth.Claims{Tenant: tenant}, "once"), tenant, "", ids, nil)
			transporttest.WantError(t, err, c.want)
			if c.secondErr != nil {
				if len(node.proposed) != 2 || apierror.RetryAfter(err) != c.retryAfter {
					t.Errorf("%v: got %d commands and a retry after %v, want 2 and %v", c.secondErr, len(node.proposed), apierror.RetryAfter(err), c.retryAfter)
				}
				continue
			}
			requests := map[string]bool{}
			for _, cmd := range node.proposed {
				requests[string(cmd.GetRequestId())] = true
			}
			if !slices.Equal(got, ids) || len(node.proposed) != 3 || len(requests) != 3 {
				t.Errorf("got %d IDs from %d commands with %d request IDs, want %d from 3 with 3", len(got), len(node.proposed), len(requests), len(ids))
			}
		}
	}
}

// The caller may have started the run through another node a moment ago.
func TestFilterSelectsRunsThatTheNodeHasNotApplied(t *testing.T) {
	n, _, run := newLaggingNode(t)
	d, filter := &call.Cluster{Backend: echoingNode{laggingNode: n}}, &runfilter.Filter{Tenant: tenant}
	n.barrierErr = errors.New("no leader")
	_, err := d.CancelTasks(t.Context(), tenant, "", []string{"named"}, filter)
	transporttest.WantError(t, err, transporttest.Unavailable(call.ErrNotUpToDate))
	n.barrierErr = nil
	if got, err := d.CancelTasks(t.Context(), tenant, "", []string{"named"}, filter); err != nil || !slices.Equal(got, []string{"named", run}) {
		t.Errorf("cancelled %q with the error %v, want the named ID and %s", got, err, run)
	}
	if got, err := d.ReplayTasks(t.Context(), tenant, "", nil, filter); err != nil || len(got) != 0 {
		t.Errorf("replayed %q with the error %v, want nothing, because the run has not ended", got, err)
	}
}
