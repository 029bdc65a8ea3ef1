package agent

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// When the agent starts, it waits up to 45 seconds until the previous process no longer uses the identity. If nobody
// has reported that this process has ended, the cluster notices it after up to two lease TTLs of 15 seconds each.
const (
	maxIdentityChecks     = 90
	identityCheckInterval = 500 * time.Millisecond
)

// claimIdentity waits until no other process uses the identity, and then records that this agent uses it. If this
// machine can prove that the previous process has ended, it reports that to the cluster. Otherwise, it waits until the
// cluster notices. The error names the process that uses the identity. The result stopped is true if a signal ended the
// wait.
func (a *Agent) claimIdentity(ctx context.Context) (stopped bool, err error) {
	last := a.dataDir.copyOfLastStart()
	if a.dataDir.previousProcessState == stateEnded {
		a.reportExit(ctx, last, "its agent has ended, and was started again")
		return false, a.dataDir.recordHolder(a.endpoint)
	}
	for _, worker := range last.Workers {
		if stopped, err := a.awaitFreeIdentity(ctx, worker, last.Agent); stopped || err != nil {
			return stopped, err
		}
	}
	return false, a.dataDir.recordHolder(a.endpoint)
}

// awaitFreeIdentity waits until no other process uses the identity of the worker. It also returns if no node answers,
// because the worker can't register then either.
func (a *Agent) awaitFreeIdentity(ctx context.Context, worker string, last holder) (stopped bool, err error) {
	for look := 1; ; look++ {
		got, err := a.getIdentityStatus(ctx, worker)
		switch {
		case ctx.Err() != nil:
			return true, nil //nolint:nilerr // the call failed because the agent is stopping
		case err != nil:
			a.log.Warn("failed to check whether another process uses this identity, retrying", "worker", worker, "error", err)
			return false, nil
		case !got.GetHeld():
			return false, nil
		case look >= a.maxIdentityChecks:
			return false, a.dataDir.identityInUseError(fmt.Sprintf("%v used it last, and its worker %s is %s, connected to %s", last, worker, got.GetLease(), got.GetNode()))
		case look == 1:
			a.log.Info("waiting for the lease of the previous process to end", "process", last, "worker", worker, "lease", got.GetLease(), "node", got.GetNode())
		}
		select {
		case <-time.After(identityCheckInterval):
		case <-a.cfg.Signals:
			return true, nil
		case <-ctx.Done():
			return true, nil
		}
	}
}

func (a *Agent) getIdentityStatus(ctx context.Context, worker string) (got *limpetv1.GetPlaceResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, exitReportTimeout)
	defer cancel()
	err = a.callAnyNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		got, err = limpetv1.NewMemberClient(conn).GetPlace(ctx, &limpetv1.GetPlaceRequest{WorkerId: worker})
		return err
	})
	return got, err
}
