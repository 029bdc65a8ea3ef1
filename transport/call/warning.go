package call

import (
	"cmp"
	"context"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/transport/request"
)

// Warn reports parts of a request that have no effect, in the answer and in the log.
func (d *Cluster) Warn(ctx context.Context, texts ...string) { request.Warn(ctx, d.Logger, texts...) }

// checkInstructions refuses a command with a key of metadata or a label that is meant for the cluster, but is unknown.
func (d *Cluster) checkInstructions(cmd fsm.Command) (err error) {
	tenant, specs := fsm.RunSpecsOf(cmd)
	for _, spec := range specs {
		if err == nil && request.CheckMetadataKeys(spec.GetMetadata(), nil) != nil { // only then is the parent needed
			err = request.CheckMetadataKeys(spec.GetMetadata(), d.metadataOfRun(tenant, spec.GetParentTaskRunId()))
		}
	}
	for _, e := range cmd.GetPushEvents().GetEvents() {
		err = cmp.Or(err, request.CheckMetadataKeys(e.GetMetadata(), nil))
	}
	for _, x := range cmd.GetPutSchedules().GetSchedules() {
		parent := d.metadataOfRun(state.TenantID(cmd.GetPutSchedules().GetTenantId()), x.GetParentTaskRunId())
		err = cmp.Or(err, request.CheckMetadataKeys(x.GetMetadata(), parent))
	}
	return cmp.Or(err, request.CheckWorkerLabels(cmd.GetRegisterWorker().GetLabels()), request.CheckWorkerLabels(cmd.GetPutWorkerLabels().GetLabels()))
}

// metadataOfRun returns the metadata of the run to which a task run belongs, or nil.
func (d *Cluster) metadataOfRun(tenant state.TenantID, task string) []byte {
	if r := fsm.RunOfID(d.Backend.View(), tenant, task); r != nil {
		return r.Metadata
	}
	return nil
}

// warnAboutKeys warns about the keys of metadata and labels in an accepted command that have no effect. Every call
// that starts or schedules runs passes through it.
func (d *Cluster) warnAboutKeys(ctx context.Context, cmd fsm.Command) {
	texts := d.runWarnings(fsm.RunSpecsOf(cmd))
	switch c := cmd.GetKind().(type) {
	case *limpetv1.Command_PushEvents:
		for _, e := range c.PushEvents.GetEvents() {
			texts = append(texts, d.eventWarnings(state.TenantID(c.PushEvents.GetTenantId()), e)...)
		}
	case *limpetv1.Command_PutSchedules:
		for _, x := range c.PutSchedules.GetSchedules() {
			use := d.metadataUse(state.TenantID(c.PutSchedules.GetTenantId()), x.GetWorkflow())
			use.IsCron = x.GetCron() != ""
			texts = append(texts, request.MetadataWarnings(x.GetMetadata(), use)...)
		}
	case *limpetv1.Command_RegisterWorker:
		texts = request.WorkerLabelWarnings(c.RegisterWorker.GetLabels())
	case *limpetv1.Command_PutWorkerLabels:
		texts = request.WorkerLabelWarnings(c.PutWorkerLabels.GetLabels())
	}
	if len(texts) > 0 {
		slices.Sort(texts)
		d.Warn(ctx, slices.Compact(texts)...)
	}
}

func (d *Cluster) runWarnings(tenant state.TenantID, specs []*limpetv1.RunSpec) (out []string) {
	for _, spec := range specs {
		var use request.MetadataUse
		if spec.GetOnLost() != limpetv1.OnLost_ON_LOST_UNSET || keymeta.MayHaveEntry(spec.GetMetadata()) {
			use = d.metadataUse(tenant, spec.GetWorkflow())
		}
		out = append(out, request.MetadataWarnings(spec.GetMetadata(), use)...)
		out = append(out, request.DesiredLabelWarnings(spec.GetLabels())...)
	}
	return out
}

// eventWarnings returns the warnings for the metadata of an event. The effect of a sticky key depends on the workflows
// that the event triggers.
func (d *Cluster) eventWarnings(tenant state.TenantID, e *limpetv1.Event) []string {
	out := request.MetadataWarnings(e.GetMetadata(), request.MetadataUse{})
	if keymeta.MayHaveEntry(e.GetMetadata()) {
		d.Backend.View().TriggeredBy(tenant, e.GetKey(), func(v *state.Version) bool {
			out = append(out, request.MetadataWarnings(e.GetMetadata(), d.metadataUse(tenant, v.Name))...)
			return len(out) < maxWorkflowsWithoutRun
		})
	}
	return out
}

// metadataUse describes the latest version of a workflow. The result is zero if the workflow doesn't exist.
func (d *Cluster) metadataUse(tenant state.TenantID, workflow string) request.MetadataUse {
	view := d.Backend.View()
	if w, ok := view.Workflow(tenant, workflow); ok {
		if v, ok := view.Version(w.Latest); ok {
			return request.MetadataUse{Version: v, KeyRule: w.KeyRule(v)}
		}
	}
	return request.MetadataUse{}
}
