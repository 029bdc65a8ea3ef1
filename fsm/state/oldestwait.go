package state

// maxOldestWaitQueues limits how many queues of each kind [View.OldestWait] searches for the oldest waiting task run.
const maxOldestWaitQueues = 2000

// OldestWait returns the time since which the oldest task run has been waiting for a worker, a limit or a batch. It
// returns false if none waits. It checks only the first task run of each queue, so it can miss an older one with a
// lower priority.
//
//go:noinline
func (v View) OldestWait() (since Instant, waits bool) {
	looked := 0
	look := func(id TaskRunID) bool {
		if t, ok := tablesOf(v).tasks.Get(id); ok && (!waits || t.QueuedAt < since) {
			since, waits = t.QueuedAt, true
		}
		looked++
		return looked < maxOldestWaitQueues
	}
	v.eachHead(func(head QueueHead) bool { return look(head.Task) })
	looked = 0
	tablesOf(v).parkedCounts.Scan(func(w WorkerID, _ parkedTaskCounts) bool {
		on := true
		for _, l := range []parkedQueue{parkHard, parkOverflow, parkSoft} {
			k, ok := tablesOf(v).parked.First(parkedTaskKey{worker: w, list: l, queuePosition: queuePosition{priority: frontPriority}})
			if ok && k.worker == w && k.list == l {
				on = look(k.task)
			}
		}
		return on
	})
	looked = 0
	for l := range v.LimitSummaries(1) {
		if !look(l.First[0].ID) {
			break
		}
	}
	return since, waits
}
