package call

import (
	"context"
	"errors"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
)

const (
	// LeaderTimeout is how long a change waits for a leader, in all services. An election takes up to about 2 s, so
	// several fit. The node must answer before its clients give up: a stopping SDK waits 10 s for its last HTTP call,
	// SDKs give up other calls after 8 to 13 s, and the command line and the dashboard after 15 s.
	LeaderTimeout = 8 * time.Second
	// ReadTimeout is how long a read waits for the confirmation that this node is up to date, in all services. It is
	// shorter, because SDKs give up a heartbeat after 5 s.
	ReadTimeout = 3 * time.Second
)

// ErrNotUpToDate means that a node could not make sure that it has applied all committed entries.
var ErrNotUpToDate = errors.New("this node cannot confirm that its data is up to date")

// Propose proposes a command and waits for its result. If the state machine refuses the command, Propose returns the
// refusal as the error. The parameter what describes the command in errors. If a caller repeats a call with the same
// request id, the command is applied only once.
func (d *Cluster) Propose(ctx context.Context, what string, cmd fsm.Command) (fsm.Result, error) {
	// Reports of workers need no request id, because the state machine ignores a report about an attempt that has
	// ended. Storing the ids of all reports would cost more than applying a few reports twice.
	if fsm.TraitsOf(cmd).Report == fsm.NoReport {
		request.SetID(ctx, cmd)
	}
	return d.ProposeFor(ctx, what, LeaderTimeout, cmd)
}

// ProposeFor is like Propose, for a command that already has a request id or needs none. It waits for a leader until timeout.
func (d *Cluster) ProposeFor(ctx context.Context, what string, timeout time.Duration, cmd fsm.Command) (fsm.Result, error) {
	cpubudget.Release(ctx)
	res, err := d.Backend.ProposeWithin(ctx, timeout, cmd)
	if err != nil {
		return res, apierror.ProposalError(what, err)
	}
	if res.Refusal != nil {
		return res, d.refusalError(res.Refusal)
	}
	d.warnAboutKeys(ctx, cmd)
	return res, nil
}

// WaitUpToDate waits until this node has applied everything that was committed when the call began.
func (d *Cluster) WaitUpToDate(ctx context.Context) error {
	return cpubudget.Wait(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, ReadTimeout)
		defer cancel()
		if err := d.Backend.Barrier(ctx); err != nil {
			return apierror.Unavailable("%w: %s", ErrNotUpToDate, err.Error())
		}
		return nil
	})
}
