package forward

import (
	"context"
	"testing"
	"time"

	"go.uber.org/goleak"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// noRoute is a Find function for a cluster without a leader.
func noRoute(context.Context) Route { return nil }

// newTrigger, newReport and newCancel return minimal commands that the state machine would refuse.
func newTrigger() fsm.Command {
	return &limpetv1.Command{RequestId: NewRequestID(), Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: []*limpetv1.RunSpec{{}}}}}
}

func newReport() fsm.Command {
	return &limpetv1.Command{RequestId: NewRequestID(), Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{}}}
}

func newCancel() fsm.Command {
	return &limpetv1.Command{RequestId: NewRequestID(), Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{}}}
}

// withID sets the request id of a command.
func withID(id string, cmd fsm.Command) fsm.Command {
	cmd.RequestId = []byte(id)
	return cmd
}

// requestIDOf returns the request id of an offer.
func requestIDOf(o Offer) string { return string(o.Command.GetRequestId()) }

// newRefusingThrottle returns the throttle of a node whose leader refuses all runs. In the current interval, it lets no
// more calls through.
func newRefusingThrottle(t *testing.T) (l Throttle) {
	t.Helper()
	now := time.Now()
	l.CountRefusal(time.Second, now.Add(-SaturationTime/2))
	for range 100 {
		if !l.Admit(now) {
			return l
		}
	}
	t.Fatal("all 100 calls were admitted")
	return l
}
