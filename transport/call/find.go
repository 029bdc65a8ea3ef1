package call

import (
	"context"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/request"
)

// Find calls look to find an object in the state. It returns the object, and the view that contains it. If look finds
// nothing, Find waits until this node is up to date and tries again. The object may have just been created through
// another node, and an SDK that gets a wrong "not found" may stop for good.
//
//nolint:revive // callers need the four results separately, not in a struct
func Find[T any](ctx context.Context, d *Cluster, look func(state.View) (T, bool)) (view state.View, found T, ok bool, err error) {
	view = d.Backend.View()
	if found, ok = look(view); ok {
		return view, found, true, nil
	}
	if err = d.WaitUpToDate(ctx); err != nil {
		return view, found, false, err
	}
	view = d.Backend.View()
	found, ok = look(view)
	return view, found, ok, nil
}

// Worker returns a worker of the tenant. Errors use field as the name of the id.
func (d *Cluster) Worker(ctx context.Context, t state.TenantID, field string, id state.WorkerID) (*state.Worker, error) {
	_, w, ok, err := Find(ctx, d, func(v state.View) (*state.Worker, bool) {
		w, ok := v.Worker(id)
		return w, ok && w.Tenant == t
	})
	if err == nil && !ok {
		err = workerNotFound(field, id)
	}
	if err != nil {
		return nil, err
	}
	return w, nil
}

func workerNotFound(field string, id state.WorkerID) error {
	return refusal.New(fsm.CodeNotFound, field, string(id), cause.Because(cause.WorkerNotHere))
}

// Run returns a run of the tenant from the state or the history, and a view that contains it.
func (d *Cluster) Run(ctx context.Context, t state.TenantID, field string, id state.RunID) (state.View, *state.Run, error) {
	view, run, ok, err := Find(ctx, d, func(v state.View) (*state.Run, bool) {
		run, ok := v.Run(id)
		return run, ok && run.Tenant == t
	})
	if err != nil || ok {
		return view, run, err
	}
	past, a, err := Past(ctx, d.Backend, t, string(id))
	if err != nil {
		return view, nil, err
	}
	if a != nil && a.Run.ID == id {
		return past, a.Run, nil
	}
	return view, nil, refusal.New(fsm.CodeNotFound, field, string(id), cause.Because(cause.RunNotHere))
}

// TaskRun returns a task run of the tenant from the state or the history, and a view that contains it.
func (d *Cluster) TaskRun(ctx context.Context, t state.TenantID, field string, id state.TaskRunID) (state.View, *state.TaskRun, error) {
	look := func(v state.View) (*state.TaskRun, bool) {
		task, ok := v.TaskRun(id)
		if !ok || task.Tenant != t {
			return nil, false
		}
		_, ok = v.Run(task.Run)
		return task, ok
	}
	view, task, ok, err := Find(ctx, d, look)
	if err == nil && !ok {
		if view, _, err = Past(ctx, d.Backend, t, string(id)); err == nil {
			task, ok = look(view)
		}
	}
	if err == nil && !ok {
		err = refusal.New(fsm.CodeNotFound, field, string(id), cause.Because(cause.TaskRunNotHere))
	}
	if err != nil {
		return view, nil, err
	}
	return view, task, nil
}

// CallerForTaskRun returns the caller of a gRPC call about a task run: see [request.CallerForWorker].
func CallerForTaskRun(ctx context.Context, view state.View, taskRun string) state.Caller {
	if t, ok := view.TaskRun(state.TaskRunID(taskRun)); ok {
		return CallerForWorker(ctx, view, string(t.Worker))
	}
	return request.Caller(ctx)
}

// CallerForWorker returns the caller of a gRPC call about a worker: see [request.CallerForWorker].
func CallerForWorker(ctx context.Context, view state.View, worker string) state.Caller {
	if w, ok := view.Worker(state.WorkerID(worker)); ok {
		return request.CallerForWorker(ctx, w)
	}
	return request.Caller(ctx)
}

// WorkerOfTenant returns a worker of the caller's tenant. It reports a missing worker only after this node has confirmed that
// it is up to date, because an SDK that gets this error stops for good.
func (d *Cluster) WorkerOfTenant(ctx context.Context, id state.WorkerID) (*state.Worker, error) {
	t, err := Tenant(ctx)
	if err != nil {
		return nil, err
	}
	return d.Worker(ctx, t, "worker_id", id)
}

// OwnWorker returns the worker with the given id, which must belong to the process that makes the call. If it seems to
// belong to another process, OwnWorker waits until this node is up to date and checks again, because the worker may
// have just registered through another node.
func (d *Cluster) OwnWorker(ctx context.Context, id state.WorkerID) (*state.Worker, error) {
	by := request.Caller(ctx)
	w, err := d.WorkerOfTenant(ctx, id)
	if err != nil || fsm.CheckProcess(w, by) == nil {
		return w, err
	}
	if err := d.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	if w, err = d.WorkerOfTenant(ctx, id); err != nil {
		return nil, err
	}
	no := fsm.CheckProcess(w, by)
	switch {
	case no == nil:
		return w, nil
	case no.Code == fsm.CodeFenced && mayBeOlderThanCaller(w):
		return nil, &fsm.Refusal{
			Code: fsm.CodeNotFound, Field: "worker_id", Got: string(id), Want: "belongs to another process in the restored backup", Hint: "register again",
		}
	}
	return nil, no
}

// mayBeOlderThanCaller reports whether a restore has brought back the record of a worker, whose process hasn't connected since.
// A caller with another incarnation is then most likely its successor. Only Limpet's own libraries can register again.
func mayBeOlderThanCaller(w *state.Worker) bool {
	return w.Lease.IsRestored && !w.IsSuperseded() && strings.HasPrefix(w.SDKVersion, limpetv1.OwnSDKVersion)
}
