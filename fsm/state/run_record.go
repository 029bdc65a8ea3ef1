package state

import "github.com/limpet-dev/limpet/fsm/table"

// runRecord contains the run, the task run and the pin that have the same ID. Any two of them can be nil.
//
// A pin has the ID of its run, and so has the task run of a run with a single task. With a table for each, a call of a class
// would search, change and copy three large trees instead of one.
type runRecord struct {
	run  *Run
	task *TaskRun
	pin  *Pin
}

// runColumn presents one field of all records as a table of its own. It is valid for the state that has returned it.
type runColumn[K ~string, T any] struct {
	records *table.CachedMap[string, runRecord]
	size    *int
	read    func(runRecord) *T
	with    func(runRecord, *T) runRecord // returns a record with another value in the field
}

func (t *tables) runs() runColumn[RunID, Run] {
	return runColumn[RunID, Run]{
		&t.runRecords, &t.runCount,
		func(x runRecord) *Run { return x.run },
		func(x runRecord, r *Run) runRecord { return runRecord{r, x.task, x.pin} },
	}
}

func (t *tables) tasks() runColumn[TaskRunID, TaskRun] {
	return runColumn[TaskRunID, TaskRun]{
		&t.runRecords, &t.taskRunCount,
		func(x runRecord) *TaskRun { return x.task },
		func(x runRecord, task *TaskRun) runRecord { return runRecord{x.run, task, x.pin} },
	}
}

func (t *tables) pins() runColumn[RunID, Pin] {
	return runColumn[RunID, Pin]{
		&t.runRecords, &t.pinCount,
		func(x runRecord) *Pin { return x.pin },
		func(x runRecord, p *Pin) runRecord { return runRecord{x.run, x.task, p} },
	}
}

// The methods of a column work like the methods of [table.Trie] with the same names.

func (c runColumn[K, T]) Len() int { return *c.size }

func (c runColumn[K, T]) Get(id K) (*T, bool) {
	record, _ := c.records.Get(string(id))
	object := c.read(record)
	return object, object != nil
}

func (c runColumn[K, T]) Set(id K, object *T) (*T, bool) {
	record, _ := c.records.Get(string(id))
	c.records.Set(string(id), c.with(record, object))
	old := c.read(record)
	if old == nil {
		*c.size++
	}
	return old, old != nil
}

func (c runColumn[K, T]) Delete(id K) {
	record, _ := c.records.Get(string(id))
	if c.read(record) == nil {
		return
	}
	*c.size--
	if record = c.with(record, nil); record == (runRecord{}) {
		c.records.Delete(string(id))
	} else {
		c.records.Set(string(id), record)
	}
}

func (c runColumn[K, T]) Scan(visit func(K, *T) bool) { c.Ascend("", visit) }

func (c runColumn[K, T]) Ascend(pivot K, visit func(K, *T) bool) {
	c.records.Ascend(string(pivot), func(id string, record runRecord) bool {
		object := c.read(record)
		return object == nil || visit(K(id), object)
	})
}
