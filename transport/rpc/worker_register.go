package rpc

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
)

// defaultSlotCount is the number of slots of a worker that doesn't configure any.
const defaultSlotCount = 100

// Register adds a worker to the cluster and returns its id. The worker uses the id until its process ends. A worker
// with an identity gets the same id again after a restart, unless it has lost its local state.
func (d *dispatcherService) Register(ctx context.Context, r *compat.WorkerRegisterRequest) (*compat.WorkerRegisterResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	cmd, err := convertRegistration(t, r)
	if err != nil {
		return nil, err
	}
	if err = d.checkKeyLabels(ctx, cmd.GetLabels(), func(state.View) *state.Worker { return plannedWorker(cmd) }); err != nil {
		return nil, err
	}
	if err = class.AddWorkerClasses(ctx, d.cluster, cmd); err != nil {
		return nil, err
	}
	class.WidenSharedSlots(d.cfg.Backend.View(), cmd.GetSlots())
	if cmd.WorkerId, err = call.NewID(); err != nil {
		return nil, err
	}
	by := request.Caller(ctx)
	cmd.Token, cmd.Incarnation, cmd.Member = by.Token, by.Incarnation, request.Header(ctx, limpetv1.HeaderMember)
	if name := request.Header(ctx, limpetv1.HeaderCompanion); name != "" && cmd.GetMember() == "" && d.cfg.Backend.View().Has(feature.Companions) {
		cmd.Member, cmd.Companion = name, true
	}
	res, err := d.registerWhenFree(ctx, cmd)
	if err != nil {
		return nil, err
	}
	id := cmd.GetWorkerId()
	if len(res.IDs) > 0 {
		id = res.IDs[0] // the cluster has recognized the worker by its identity, so it keeps its earlier id
	}
	return &compat.WorkerRegisterResponse{TenantId: string(t), WorkerId: id, WorkerName: r.GetWorkerName()}, nil
}

func convertRegistration(t state.TenantID, r *compat.WorkerRegisterRequest) (*limpetv1.RegisterWorker, error) {
	if r.GetWebhookId() != "" {
		return nil, input.Invalid("webhook_id", r.GetWebhookId(), "webhook workers are not supported, because runs cannot be pinned to them",
			"start a long-lived worker process")
	}
	err := input.Name("worker_name", r.GetWorkerName())
	if err != nil {
		return nil, err
	}
	info := r.GetRuntimeInfo()
	cmd := &limpetv1.RegisterWorker{
		TenantId: string(t), Name: r.GetWorkerName(),
		Sdk: info.GetLanguage().String(), SdkVersion: info.GetSdkVersion(),
		LanguageVersion: info.GetLanguageVersion(), Os: info.GetOs(),
	}
	if err := cmp.Or(
		input.Names("actions", r.GetActions()), input.OptionalName("runtime_info.sdk_version", cmd.GetSdkVersion()),
		input.OptionalName("runtime_info.language_version", cmd.GetLanguageVersion()), input.OptionalName("runtime_info.os", cmd.GetOs()),
	); err != nil {
		return nil, err
	}
	for _, a := range r.GetActions() {
		cmd.Actions = append(cmd.Actions, naming.Fold(a))
	}
	slices.Sort(cmd.Actions)
	cmd.Actions = slices.Compact(cmd.Actions)
	if cmd.Labels, err = convertWorkerLabels("labels", r.GetLabels()); err != nil {
		return nil, err
	}
	if err = setIdentityFromLabels(cmd); err != nil {
		return nil, err
	}
	switch {
	case r.Slots != nil && len(r.GetSlotConfig()) > 0:
		return nil, input.Invalid("slots", itoa(r.GetSlots()), "either slot_config or slots (deprecated) must be provided, not both", "")
	case r.Slots != nil && r.GetSlots() < 1:
		return nil, input.Invalid("slots", itoa(r.GetSlots()), "must be at least 1", "")
	case r.Slots != nil:
		cmd.Slots = []*limpetv1.SlotRequest{{Type: defaultSlotType, Units: r.GetSlots()}}
	case len(r.GetSlotConfig()) > 0:
		cmd.Slots, err = convertSlotRequests("slot_config", r.GetSlotConfig())
	default:
		cmd.Slots = []*limpetv1.SlotRequest{{Type: defaultSlotType, Units: defaultSlotCount}}
	}
	return cmd, err
}

// checkKeyLabels returns an error if a label limpet.key.SPACE names a free workflow that the worker can't use, because
// the state of its keys would never be saved. SDKs register their workflows before their worker. The state machine
// checks the syntax of the labels.
//
// worker returns the worker as it would be with the labels, or nil if it is unknown.
func (s *Services) checkKeyLabels(ctx context.Context, labels []*limpetv1.Label, worker func(state.View) *state.Worker) error {
	for _, l := range labels {
		if !strings.HasPrefix(l.GetKey(), limpetv1.StickyKeyPrefix) {
			continue
		}
		options, _ := definition.ParseKeyOptions(l.GetText())
		check := func() *fsm.Refusal {
			view := s.cfg.Backend.View()
			if w := worker(view); w != nil && options.Free != "" && view.Has(feature.StickyKeys) {
				return fsm.CheckFreeWorkflow(view, w, options.Free)
			}
			return nil
		}
		if !s.cfg.Backend.View().Has(feature.StickyKeys) { // a refusal would keep the worker from starting during an upgrade
			s.cluster.Warn(ctx, fmt.Sprintf("the worker label %q is not checked, and has no effect until all nodes are upgraded", l.GetKey()))
		}
		if check() == nil {
			continue
		}
		if err := s.cluster.WaitUpToDate(ctx); err != nil { // the workflow may have been registered at another node
			return err
		}
		if no := check(); no != nil {
			no.Code, no.Field = fsm.CodeInvalid, "labels."+l.GetKey()+".free" // SDKs take NotFound for an unknown worker
			return no
		}
	}
	return nil
}

// plannedWorker returns the worker that a registration would create, as far as it decides which tasks the worker can run.
func plannedWorker(c *limpetv1.RegisterWorker) *state.Worker {
	w := &state.Worker{Tenant: state.TenantID(c.GetTenantId()), Name: c.GetName(), Actions: c.GetActions(), Labels: label.All(c.GetLabels())}
	for _, s := range c.GetSlots() {
		w.Slots = append(w.Slots, definition.Slots{Type: s.GetType(), Units: s.GetUnits()})
	}
	return w
}

// relabelledWorker returns a copy of a worker with changed labels, or nil if the tenant has no such worker.
func relabelledWorker(view state.View, t state.TenantID, id state.WorkerID, labels []*limpetv1.Label) *state.Worker {
	old, ok := view.Worker(id)
	if !ok || old.Tenant != t {
		return nil
	}
	w := *old
	w.Labels = append(label.All(labels), old.Labels...)
	slices.SortStableFunc(w.Labels, func(a, b state.Label) int { return strings.Compare(a.Key, b.Key) })
	w.Labels = slices.CompactFunc(w.Labels, func(a, b state.Label) bool { return a.Key == b.Key })
	return &w
}
