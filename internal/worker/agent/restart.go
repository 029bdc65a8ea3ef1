package agent

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// The agent waits for minRestartPause before the first restart. Each further pause is twice as long, up to the
	// configured maximum. After the program has run for steadyRunTime, the next pause is minRestartPause again.
	minRestartPause = 500 * time.Millisecond
	steadyRunTime   = time.Minute
	// exitReportTimeout limits the time for reporting an exit to the cluster.
	exitReportTimeout = 30 * time.Second
)

// runWithRestarts runs the program, and restarts it as the restart policy says. It returns the exit code.
func (a *Agent) runWithRestarts(ctx context.Context) (int, error) {
	const several = 16
	a.caughtSignals, a.terminal = make(chan os.Signal, several), openTerminal(a.log)
	signal.Notify(a.caughtSignals, signalsToForward()...)
	done := make(chan struct{})
	defer func() {
		signal.Stop(a.caughtSignals)
		a.terminal.close()
		close(done)
	}()
	if adoptsOrphans() {
		go a.reaper.run(done)
	}
	pauses := restartBackoff{longestPause: a.cfg.RestartMax}
	for {
		started := time.Now()
		p, err := a.startProgram()
		if err != nil {
			return 0, err
		}
		stopped := a.superviseProgram(ctx, p)
		asked := a.wasAskedToEnd(p)
		a.terminal.moveAgentToForeground(p.exitCode > signalExitBase)
		a.log.Info("the program "+p.exitText, "pid", p.cmd.Process.Pid, "asked_to_stop", stopped)
		if a.dev != nil {
			a.dev.OnExit(p.exitText)
		}
		a.proxy.closeStreams()
		select {
		case <-a.proxy.fenced:
			return 0, ErrFenced
		default:
		}
		a.reportProgramExit(ctx, "its program "+p.exitText)
		switch {
		case stopped:
			left, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
			defer cancel()
			if err := a.member.Leave(left); err != nil {
				a.log.Debug("leave gossip", "error", err)
			}
			return a.resultOfStop(p.exitCode)
		case asked, a.cfg.Restart == RestartNever, a.cfg.Restart == RestartOnFailure && p.exitCode == 0:
			return p.exitCode, nil
		}
		wait := pauses.nextPause(time.Since(started))
		a.log.Info("restarting the program", "in", wait)
		if !a.pauseBeforeRestart(ctx, wait) {
			return p.exitCode, nil
		}
	}
}

// resultOfStop returns the result of an agent that has stopped its program.
func (a *Agent) resultOfStop(exitCode int) (int, error) {
	if exitCode == signalExitBase+int(syscall.SIGTERM) || exitCode == signalExitBase+int(syscall.SIGINT) {
		exitCode = 0 // the agent itself has ended the program with this signal
	}
	if exitCode == 0 && a.isDrainIncomplete && a.dev == nil { // `limpet dev` has its own message
		return 0, ErrDrainIncomplete
	}
	return exitCode, nil
}

// restartBackoff calculates the pauses between restarts.
type restartBackoff struct{ longestPause, lastPause time.Duration }

// nextPause returns the pause before the next restart. The parameter up is the time for which the program ran.
func (r *restartBackoff) nextPause(up time.Duration) time.Duration {
	if up > steadyRunTime {
		r.lastPause = 0
	}
	r.lastPause = min(r.longestPause, max(minRestartPause, 2*r.lastPause))
	return r.lastPause
}

// reportProgramExit reports to the cluster that the program has ended. Otherwise, the cluster would only notice when
// the leases expire.
func (a *Agent) reportProgramExit(ctx context.Context, reason string) {
	incarnation, workers := a.proxy.activeWorkers()
	a.reportExit(ctx, startRecord{Incarnation: incarnation, Workers: workers}, reason)
}

func (a *Agent) reportExit(ctx context.Context, l startRecord, reason string) {
	timeout := exitReportTimeout
	if a.dev != nil {
		timeout = developmentExitReportTimeout
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	for _, worker := range l.Workers {
		err := a.callAnyNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) error {
			res, err := limpetv1.NewMemberClient(conn).ReportExit(ctx, &limpetv1.ReportExitRequest{WorkerId: worker, Incarnation: l.Incarnation, Reason: reason})
			if err == nil {
				a.log.Info("reported the exit of the worker", "worker", worker, "requeued", res.GetRequeued())
			}
			return err
		})
		if code := status.Code(err); code != codes.OK && code != codes.NotFound {
			a.log.Warn("failed to report the exit of the worker, its lease will expire", "worker", worker, "error", err)
		}
	}
}
