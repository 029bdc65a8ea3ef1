package limpet

import (
	"time"

	"github.com/limpet-dev/limpet/api/compat"
)

// startReportDelay is how long the report of a task's start waits for the end of the task.
const startReportDelay = 2 * time.Millisecond

// startReport is the delayed report of an attempt's start. If the attempt completes first, the worker drops the report,
// because nodes ignore it after the completion. The methods sendNow and drop do nothing for nil.
type startReport struct {
	worker *Worker
	action *compat.AssignedAction
	timer  *time.Timer
}

// reportStart reports the start of an attempt in the background. The report is delayed only while the worker has a stream
// for calls, which shows that the server accepts a completion without it. reportStart returns nil if there is no delay.
func (w *Worker) reportStart(a *compat.AssignedAction, mayDelay bool) *startReport {
	r := &startReport{worker: w, action: a}
	w.backgroundWork.Add(1)
	if conn, err := w.client.nodes.Get(); err != nil || !mayDelay || !w.client.streams.IsOpen(conn.ClientConn) {
		go r.send()
		return nil
	}
	r.timer = time.AfterFunc(startReportDelay, r.send)
	return r
}

func (r *startReport) send() {
	defer r.worker.backgroundWork.Done()
	r.worker.report(r.action, compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, "", nil, nil)
}

// sendNow ends the delay. It doesn't wait for the answer.
func (r *startReport) sendNow() {
	if r != nil && r.timer.Stop() {
		go r.send()
	}
}

// drop cancels the report, unless it was sent.
func (r *startReport) drop() {
	if r != nil && r.timer.Stop() {
		r.worker.backgroundWork.Done()
	}
}
