package state

import "fmt"

// The methods in this file are for IDs that another object of the same view refers to, such as the run of a task run.
// [View.Check] verifies that these objects exist. If one is missing, the state contradicts itself, so the methods panic
// and name the ID. Never use them for an ID from a command, a request or another view.

// MustRun returns a run that must exist.
func (v View) MustRun(id RunID) *Run {
	r, ok := v.Run(id)
	if !ok {
		v.panicMissing("run", string(id))
	}
	return r
}

// MustTaskRun returns a task run that must exist.
func (v View) MustTaskRun(id TaskRunID) *TaskRun {
	t, ok := v.TaskRun(id)
	if !ok {
		v.panicMissing("task run", string(id))
	}
	return t
}

// MustVersion returns a version of a workflow that must exist.
func (v View) MustVersion(id VersionID) *Version {
	version, ok := v.Version(id)
	if !ok {
		v.panicMissing("workflow version", string(id))
	}
	return version
}

// MustWorkflow returns a workflow that must exist. It also finds a deleted workflow that still has runs.
func (v View) MustWorkflow(id WorkflowID) *Workflow {
	w, ok := v.WorkflowEvenIfDeleted(id)
	if !ok {
		v.panicMissing("workflow", string(id))
	}
	return w
}

// MustWorker returns a worker that must exist.
func (v View) MustWorker(id WorkerID) *Worker {
	w, ok := v.Worker(id)
	if !ok {
		v.panicMissing("worker", string(id))
	}
	return w
}

// MustPin returns the pin of a run that must have one.
func (v View) MustPin(run RunID) *Pin {
	p, ok := v.Pin(run)
	if !ok {
		v.panicMissing("pin of run", string(run))
	}
	return p
}

// MustDurableLog returns the log of a durable task run that must have one.
func (v View) MustDurableLog(id TaskRunID) *DurableLog {
	l, ok := v.DurableLog(id)
	if !ok {
		v.panicMissing("durable log of task run", string(id))
	}
	return l
}

func (v View) panicMissing(kind, id string) {
	panic(fmt.Sprintf("state: %s %q is missing after command %d, although the state refers to it", kind, id, v.Seq()))
}
