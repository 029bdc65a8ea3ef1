package rpc

import (
	"context"
	"encoding/json"
	"maps"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/keymeta"
	"github.com/limpet-dev/limpet/transport/request"
)

// inheritMetadata copies the metadata and the policy for lost workers from the parent run to a child run. The child's
// own values take precedence. Two of the SDKs copy the metadata themselves, the others rely on the server. A child never
// inherits a sticky key. inheritMetadata returns the number of bytes of metadata that it has read.
func (s *Services) inheritMetadata(ctx context.Context, t state.TenantID, spec *limpetv1.RunSpec) (read int) {
	id := state.TaskRunID(spec.GetParentTaskRunId())
	view := s.cfg.Backend.View()
	parent, ok := view.TaskRun(id)
	if !ok && s.cluster.WaitUpToDate(ctx) == nil { // this node may not have applied the parent's start yet
		view = s.cfg.Backend.View()
		parent, ok = view.TaskRun(id)
	}
	if !ok || parent.Tenant != t {
		return 0
	}
	run, ok := view.Run(parent.Run)
	if !ok {
		return 0
	}
	read = len(run.Metadata) + len(spec.GetMetadata())
	out := map[string]json.RawMessage{}
	var own map[string]json.RawMessage
	_ = json.Unmarshal(run.Metadata, &out) // valid: it was checked when the run was started
	maps.DeleteFunc(out, func(k string, _ json.RawMessage) bool {
		return strings.HasPrefix(k, request.ReservedPrefix) || keymeta.IsEntry(k)
	})
	_ = json.Unmarshal(spec.GetMetadata(), &own)
	maps.Copy(out, own)
	out[request.ReservedPrefix+"parent_workflow_run_id"] = encodeString(string(run.ID))
	out[request.ReservedPrefix+"parent_step_run_id"] = encodeString(string(parent.ID))
	if b, err := json.Marshal(out); err == nil {
		spec.Metadata = b
	}
	if spec.GetOnLost() == limpetv1.OnLost_ON_LOST_UNSET {
		spec.OnLost = limpetv1.OnLost(run.OnLost)
	}
	return read
}

// checkParentOwner returns an error if the parent task run is assigned to a different worker than the caller.
func (s *Services) checkParentOwner(ctx context.Context, tenant state.TenantID, parent state.TaskRunID) error {
	owns := func() bool {
		view := s.cfg.Backend.View()
		t, ok := view.TaskRun(parent)
		if !ok || t.Tenant != tenant {
			// This check is only for existing task runs of the caller's tenant. Those of other tenants must look like unknown
			// ones.
			return true
		}
		w, ok := view.Worker(t.Worker)
		return ok && w.IsSameProcess(request.CallerForWorker(ctx, w))
	}
	if owns() {
		return nil
	}
	if err := s.cluster.WaitUpToDate(ctx); err != nil { // this node may not have applied the assignment yet
		return err
	}
	if owns() {
		return nil
	}
	return &fsm.Refusal{
		Code: fsm.CodeDenied, Field: "parent_task_run_external_id", Got: string(parent), Want: "the task run is not assigned to the worker that makes this call",
		Hint: "only the worker that executes a task run can start its child runs",
	}
}

func encodeString(s string) json.RawMessage {
	b, _ := json.Marshal(s)
	return b
}
