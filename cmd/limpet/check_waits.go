package main

import (
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
)

// describeLongWait returns the end of a sentence about a class or a workflow: the length of the wait, its cause and the remedy.
// The text includes the remedy, because an operator can't use `limpet explain` on the runs of another tenant.
func describeLongWait(p *limpetv1.WorkflowProblem) string {
	wait := say.Duration(time.Duration(p.GetWaitMs()) * time.Millisecond)
	var text string
	switch p.GetCode() {
	case limpetv1.ProblemCallsWait:
		text = "has a call that has waited for " + wait
	case limpetv1.ProblemTasksWait:
		text = "has a task that has waited for " + wait
	default:
		text = "has timers that are up to " + wait + " late"
	}
	if p.GetRun() == "" {
		return text + ", because they wait behind other calls or for stored-memory-bytes; `" +
			commandWithValue("limpet class get {}", p.GetWorkflow()) + "` shows whether a method is paused, or workers are lacking"
	}
	return fmt.Sprintf("%s, because %s; see `%s`", text, explainWaitReason(p.GetReason()), commandWithValue("limpet explain {}", p.GetRun()))
}

// explainWaitReason returns the cause of a long wait and its remedy.
func explainWaitReason(reason string) string {
	switch cause.Code(reason) { //nolint:exhaustive // the other reasons are rare, and `limpet explain` describes them
	case cause.SlotsFull, cause.BehindInQueue:
		return "all slots of the workers are in use; add workers, or give them more slots"
	case cause.PinWorkerFull:
		return "all slots are in use on the worker that has the key or the run; give the workers more slots"
	case cause.WorkersAtMax:
		return "the workers have no room for another key; add workers, or raise max_keys"
	case cause.KeyClosing:
		return "the key is leaving its worker, which must first finish its calls and save it"
	case cause.KeyStuck:
		return "the key must leave its worker, but saving it keeps failing"
	case cause.HardDiskGone:
		return "no worker with the disk of the key's folder can take the key; start one, or see `limpet disk list`"
	case cause.CallsInLine:
		return "earlier calls of the same key have not ended; shorten the method, or spread the calls over more keys"
	case limpetv1.ReasonKeyOnDisk:
		return "the leader has not loaded the key from its disk; if stored-memory-bytes is not full, try `limpet cluster transfer-leader`"
	case cause.NoWorkerRegistered, cause.NoWorkerAlive:
		return "no connected worker has the method or the task; start one"
	case cause.NoWorkerFree:
		return "the workers are paused or draining; start another one, or use `limpet worker resume`"
	case cause.PinWorkerLost, cause.KeyWorkerAway:
		return "the worker that has the key or the run is gone; start it again"
	case cause.WorkflowPaused:
		return "the method is paused; use `limpet workflow unpause`"
	case cause.LimitFull:
		return "a concurrency limit is full; raise it, or start less work"
	case cause.RateLimited:
		return "a rate limit is used up; raise it, or start less work"
	}
	return "of " + reason
}
