package fsm_test

import (
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
)

func reasonCodes(reasons []cause.Reason) (out []cause.Code) {
	for _, r := range reasons {
		out = append(out, r.Code)
	}
	return out
}

// The worker has run the first task of a HARD run, and the second task waits for a sleep. Then the worker leaves in
// different ways.
func TestStatusAndAdviceForWorkersThatLeave(t *testing.T) {
	lost, stopped := []cause.Code{cause.LeaseNotLive}, []cause.Code{cause.WorkerStopped}
	for _, c := range []struct {
		name, sdk, script string
		status            string
		reason            cause.Code   // why the worker is not live
		unavailable       []cause.Code // why it accepts no tasks
		pin               cause.Code   // why the second task waits
	}{
		{"it unsubscribes", "GO", "complete r.a\nleave one", "stopped", "UNSUBSCRIBED", stopped, cause.PinWorkerStopped},
		{"it finishes its task after unsubscribing", "TYPESCRIPT", "leave one\ncomplete r.a", "stopped", "UNSUBSCRIBED", stopped, cause.PinWorkerStopped},
		{"it dies after unsubscribing", "TYPESCRIPT", "leave one\nsilence", "lost", cause.TasksAbandoned, lost, cause.PinWorkerLost},
		{"it drains itself", "GO", "complete r.a\nown-drain one p1\nsleep 30s", "stopped", "DRAIN_DEADLINE", stopped, cause.PinWorkerStopped},
		{"Python shuts down", "PYTHON", "own-mode one PAUSED\ncomplete r.a\ndetach one\nleave one", "stopped", "UNSUBSCRIBED", stopped, cause.PinWorkerStopped},
		{"Python pauses with the token of an operator", "PYTHON", "pause one\ncomplete r.a\nleave one", "stopped", "UNSUBSCRIBED", stopped, cause.PinWorkerStopped},
		{"Python shuts down, and is resumed", "PYTHON", "own-mode one PAUSED\ncomplete r.a\nleave one\nresume one", "stopped", "UNSUBSCRIBED", stopped, cause.PinWorkerStopped},
		{"idle Python is killed", "PYTHON", "complete r.a\ndetach one\nleave one", "lost", cause.MainProcessDied, lost, cause.PinWorkerLost},
		{"busy Python is killed", "PYTHON", "leave one\nsilence", "lost", cause.MainProcessDied, lost, cause.PinWorkerLost},
		{"it falls silent", "GO", "silence", "lost", cause.SilentFor, lost, cause.PinWorkerLost},
		{"an operator drains it", "GO", "complete r.a\ndrain one 1s\nsleep 1s", "drained", "DRAIN_DEADLINE", []cause.Code{cause.WorkerDrained}, cause.PinLeaseDrained},
		{"it was drained and resumed", "GO", "complete r.a\ndrain one 1s\nsleep 1s\nresume one", "drained", "DRAIN_DEADLINE", lost, cause.PinWorkerLost},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w HARD a b<a:wait=sleep/1m")
			p.registerWorker(&limpetv1.RegisterWorker{
				WorkerId: p.id("one"), Name: "one", Sdk: c.sdk, Incarnation: "p1", Actions: []string{"w:a", "w:b"},
				Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
			})
			p.playLines("attach one node-1", "trigger r w", "start r.a")
			script, silence := strings.CutSuffix(c.script, "silence")
			p.playText(script)
			if w := p.worker("one"); silence {
				p.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
					WorkerId: string(w.ID), Epoch: w.Lease.Epoch, Session: string(w.Lease.Session),
					Cause: limpetv1.LeaseCause(cause.Silent), Why: fsm.ReasonToProto(cause.Because(cause.SilentFor, "6s")),
				}}})
			}
			p.playLines("sleep 1m")

			w, v := p.worker("one"), p.m.View()
			if got, why := w.StatusText(), w.StatusReason().Code; got != c.status || why != c.reason {
				t.Errorf("the worker is %q because of %s, want %q because of %s", got, why, c.status, c.reason)
			}
			if got := reasonCodes(fsm.UnavailableReasons(v, w)); !slices.Equal(got, c.unavailable) {
				t.Errorf("it accepts no tasks because of %v, want %v", got, c.unavailable)
			}
			waiting := p.task("r.b")
			if silence {
				waiting = p.task("r.a")
			}
			if got := reasonCodes(fsm.WaitReasons(v, waiting)); !slices.Equal(got, []cause.Code{c.pin}) {
				t.Errorf("the run waits because of %v, want only %s", got, c.pin)
			}
		})
	}
}
