package call

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
)

// OperatorTenant returns the tenant of the call's token if this tenant operates the cluster, and an error otherwise. Only the
// first tenant of the cluster operates it. Admins of other tenants manage only their own tenant, and can't see nodes or
// other tenants.
func (d *Cluster) OperatorTenant(ctx context.Context) (state.TenantID, error) {
	id, err := Tenant(ctx)
	if err != nil {
		return "", err
	}
	return id, CheckOperator(d.Backend.View(), id)
}

// CheckOperator returns an error if the tenant doesn't operate the cluster.
func CheckOperator(v state.View, id state.TenantID) error {
	if t, ok := v.Tenant(id); !ok || !t.First() {
		return &auth.Error{Kind: auth.Forbidden, Text: "this call concerns the whole cluster, so only the cluster's first tenant can make it; " +
			"use a token of that tenant"}
	}
	return nil
}

// FindTenant finds a tenant by its id or name, which text contains. Errors use field as the name of this text.
func (d *Cluster) FindTenant(ctx context.Context, field, text string) (*state.Tenant, error) {
	if err := input.Name(field, text); err != nil {
		return nil, err
	}
	_, t, ok, err := Find(ctx, d, func(v state.View) (*state.Tenant, bool) { return v.FindTenant(text) })
	if err == nil && !ok {
		err = refusal.New(fsm.CodeNotFound, field, text, cause.Because(cause.TenantNotHere))
	}
	if err != nil {
		return nil, err
	}
	return t, nil
}

// CreateTenant creates a tenant and returns its data.
func (d *Cluster) CreateTenant(ctx context.Context, actor, name string, limits *limpetv1.TenantLimits) (*limpetv1.TenantInfo, error) {
	if err := input.Name("name", name); err != nil {
		return nil, err
	}
	id, err := NewID()
	if err != nil {
		return nil, err
	}
	return d.putTenant(ctx, "create the tenant", &limpetv1.PutTenant{TenantId: id, Name: name, Limits: limits, Create: true, Actor: actor})
}

// SetTenant changes the name and the limits of a tenant, as far as they are given, and returns its new data. The tenant
// can be given by id or name. Only the state machine looks it up: if a call that changes the name is repeated, the
// state machine recognizes the request and returns the first answer, although the old name no longer exists.
func (d *Cluster) SetTenant(ctx context.Context, actor, tenant, name string, limits *limpetv1.TenantLimits) (*limpetv1.TenantInfo, error) {
	if err := input.OptionalName("name", name); err != nil {
		return nil, err
	}
	if err := input.Name("tenant", tenant); err != nil {
		return nil, err
	}
	return d.putTenant(ctx, "change the tenant", &limpetv1.PutTenant{TenantId: tenant, Name: name, Limits: limits, Actor: actor})
}

func (d *Cluster) putTenant(ctx context.Context, what string, c *limpetv1.PutTenant) (*limpetv1.TenantInfo, error) {
	own, err := d.OperatorTenant(ctx)
	if err != nil {
		return nil, err
	}
	c.ActorTenantId = string(own)
	res, err := d.Propose(ctx, what, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: c}})
	if err != nil {
		return nil, err
	}
	v := d.Backend.View()
	t, ok := v.Tenant(state.TenantID(res.IDs[0]))
	if !ok { // the tenant was deleted in the meantime
		return nil, refusal.New(fsm.CodeNotFound, "tenant", res.IDs[0], cause.Because(cause.TenantNotHere))
	}
	return TenantInfo(v, t), nil
}

// DeleteTenant starts to delete a tenant, and returns the data that the tenant had before. If the call is repeated, the
// data may be incomplete.
func (d *Cluster) DeleteTenant(ctx context.Context, actor, tenant string, cancelRuns bool) (*limpetv1.TenantInfo, error) {
	own, err := d.OperatorTenant(ctx)
	if err != nil {
		return nil, err
	}
	if err := input.Name("tenant", tenant); err != nil {
		return nil, err
	}
	before := d.Backend.View()
	res, err := d.Propose(ctx, "delete the tenant", &limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{
		TenantId: tenant, CancelRuns: cancelRuns, ActorTenantId: string(own), Actor: actor,
	}}})
	if err != nil {
		return nil, err
	}
	id := state.TenantID(res.IDs[0])
	for _, v := range []state.View{before, d.Backend.View()} { // the view before the deletion lacks the tenant if this node had not yet applied its creation
		if t, ok := v.Tenant(id); ok {
			return TenantInfo(v, t), nil
		}
	}
	return &limpetv1.TenantInfo{Id: string(id), Name: tenant, Deleted: true}, nil
}

// Tenants returns all tenants in the order of their creation.
func (d *Cluster) Tenants(ctx context.Context) ([]*limpetv1.TenantInfo, error) {
	if _, err := d.OperatorTenant(ctx); err != nil {
		return nil, err
	}
	v := d.Backend.View()
	out := []*limpetv1.TenantInfo{}
	for _, t := range v.Tenants() {
		out = append(out, TenantInfo(v, t))
	}
	return out, nil
}

// TenantInfo returns the limits and the current usage of a tenant.
func TenantInfo(v state.View, t *state.Tenant) *limpetv1.TenantInfo {
	used := v.UsageOf(t.ID)
	out := &limpetv1.TenantInfo{
		Id: string(t.ID), Name: t.Name, CreatedMs: t.CreatedWall / int64(time.Millisecond),
		Limits: &limpetv1.TenantLimits{
			LiveRuns: &t.Limits.LiveRuns, LiveBytes: &t.Limits.LiveBytes, NewRuns: &t.Limits.NewRuns, StickyKeys: &t.Limits.StickyKeys,
			TopicBytes: &t.Limits.TopicBytes, TopicSeconds: &t.Limits.TopicSeconds, StoredBytes: &t.Limits.StoredBytes,
		},
		LiveRuns: int64(used.Live), LiveBytes: int64(used.Bytes), StickyKeys: int64(used.StickyKeys), TopicBytes: int64(used.TopicBytes),
		StoredKeys: int64(used.StoredKeys), StoredBytes: int64(used.StoredBytes), Operates: t.First(), Deleted: t.IsDeleted(),
	}
	for range v.Workflows(t.ID) {
		out.Workflows++
	}
	for _, w := range v.WorkersOf(t.ID) {
		if w.Lease.State != state.LeaseLost {
			out.Workers++
		}
	}
	return out
}
