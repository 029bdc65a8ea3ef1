package call

import (
	"context"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/request"
)

// Warn reports parts of a request that have no effect, in the answer and in the log.
func (d *Cluster) Warn(ctx context.Context, texts ...string) { request.Warn(ctx, d.Logger, texts...) }

// warnAboutKeys warns about the keys of metadata and labels in an accepted command that have no effect. Every call
// that starts or schedules runs passes through it.
func (d *Cluster) warnAboutKeys(ctx context.Context, cmd fsm.Command) {
	texts := d.runWarnings(fsm.RunSpecsOf(cmd))
	switch c := cmd.GetKind().(type) {
	case *limpetv1.Command_PushEvents:
		for _, e := range c.PushEvents.GetEvents() {
			texts = append(texts, request.MetadataWarnings(e.GetMetadata(), request.MetadataUse{})...)
		}
	case *limpetv1.Command_PutSchedules:
		for _, x := range c.PutSchedules.GetSchedules() {
			use := request.MetadataUse{IsCron: x.GetCron() != "", Version: d.latestVersion(c.PutSchedules.GetTenantId(), x.GetWorkflow())}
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
		if spec.GetOnLost() != limpetv1.OnLost_ON_LOST_UNSET {
			use.Version = d.latestVersion(string(tenant), spec.GetWorkflow())
		}
		out = append(out, request.MetadataWarnings(spec.GetMetadata(), use)...)
		out = append(out, request.DesiredLabelWarnings(spec.GetLabels())...)
	}
	return out
}

// latestVersion returns the latest version of a workflow, or nil if the workflow doesn't exist.
func (d *Cluster) latestVersion(tenant, workflow string) *state.Version {
	view := d.Backend.View()
	w, ok := view.Workflow(state.TenantID(tenant), workflow)
	if !ok {
		return nil
	}
	v, _ := view.Version(w.Latest)
	return v
}
