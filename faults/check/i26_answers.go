package check

import (
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// maxAnswerDelay is how long the answer to a frame may take without a fault. Nodes look for some work once a second.
const maxAnswerDelay = MaxDelayInSimulation + 2*time.Second

// Answers checks invariant I26: each frame for which an SDK waits on the stream for steps gets an answer that this SDK
// reads, unless the stream ends. That is the acknowledgement of the frame's kind, or an error. A stop also answers a step,
// but not the request for an eviction. Only the SDK for Go can read that a wait has failed.
func Answers(h history.History) []Violation {
	f := violationList{invariant: "I26"}
	faults, open := faultTracker{}, map[attempt]history.Event{}
	checkDelay := func(sent, now history.Event) {
		if took := faults.undisturbedTime(sent.At, now.At); took > maxAnswerDelay {
			f.add(sent, "attempt %d of task run %s has waited %v for an answer to its %s frame that its SDK reads", sent.Attempt, sent.TaskRun, took, sent.Op)
			delete(open, attemptOf(sent))
		}
	}
	for _, e := range h {
		switch sent, isOpen := open[attemptOf(e)]; e.Kind {
		case history.FrameSent:
			open[attemptOf(e)] = e
		case history.FrameReceived:
			isStopOfStep := e.Op == history.FrameStop && sent.Op != history.FrameEviction
			isAnswer := e.Op == sent.Op || e.Op == history.FrameError || e.Op == history.FrameLost || isStopOfStep
			if isOpen && isAnswer {
				checkDelay(sent, e)
				delete(open, attemptOf(e))
			}
		case history.WaitFailed:
			if e.Detail != "go" {
				f.add(e, "attempt %d of task run %s got the failure of the wait %s, which the SDK for %s takes for a success", e.Attempt, e.TaskRun, e.Call, e.Detail)
			}
		case history.FaultBegin, history.TestEnded, history.WorkerStop:
			for a, sent := range open {
				if checkDelay(sent, e); e.Kind == history.WorkerStop && sent.Incarnation == e.Incarnation {
					delete(open, a)
				}
			}
		}
		faults.record(e)
	}
	return f.list
}
