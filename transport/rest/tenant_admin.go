package rest

import (
	"net/http"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains the calls about all tenants, for operators of the cluster. The call for a token's own tenant is in
// tenant_get.go.

type tenantLimitsRequest struct {
	LiveRuns     *int64 `json:"liveRuns"`
	LiveBytes    *int64 `json:"liveBytes"`
	NewRuns      *int64 `json:"newRunsPerSecond"`
	StickyKeys   *int64 `json:"stickyKeys"`
	TopicBytes   *int64 `json:"topicBytes"`
	TopicSeconds *int64 `json:"topicSeconds"`
	StoredBytes  *int64 `json:"storedBytes"`
}

func (l *tenantLimitsRequest) limits() *limpetv1.TenantLimits {
	return &limpetv1.TenantLimits{
		LiveRuns: l.LiveRuns, LiveBytes: l.LiveBytes, NewRuns: l.NewRuns, StickyKeys: l.StickyKeys,
		TopicBytes: l.TopicBytes, TopicSeconds: l.TopicSeconds, StoredBytes: l.StoredBytes,
	}
}

type tenantRequest struct {
	Name   string              `json:"name"`
	Limits tenantLimitsRequest `json:"limits"`
}

// tenantItem describes a tenant for operators of the cluster. A limit of 0 means no limit.
type tenantItem struct {
	Metadata    resourceMeta     `json:"metadata"`
	Name        string           `json:"name"`
	Limits      tenantLimitsItem `json:"limits"`
	LiveRuns    int64            `json:"liveRuns"`
	LiveBytes   int64            `json:"liveBytes"`
	StickyKeys  int64            `json:"stickyKeys"`
	TopicBytes  int64            `json:"topicBytes"`
	StoredKeys  int64            `json:"storedKeys"`
	StoredBytes int64            `json:"storedBytes"`
	Workflows   int64            `json:"workflows"`
	Workers     int64            `json:"workers"`
	Operates    bool             `json:"operatesCluster"`
	Deleted     bool             `json:"deleted"`
}

type tenantLimitsItem struct {
	LiveRuns     int64 `json:"liveRuns"`
	LiveBytes    int64 `json:"liveBytes"`
	NewRuns      int64 `json:"newRunsPerSecond"`
	StickyKeys   int64 `json:"stickyKeys"`
	TopicBytes   int64 `json:"topicBytes"`
	TopicSeconds int64 `json:"topicSeconds"`
	StoredBytes  int64 `json:"storedBytes"`
}

type tenantList struct {
	Rows []tenantItem `json:"rows"`
}

func describeTenant(t *limpetv1.TenantInfo) tenantItem {
	created, l := t.GetCreatedMs()*int64(time.Millisecond), t.GetLimits()
	return tenantItem{
		Metadata: newResourceMeta(t.GetId(), created, created), Name: t.GetName(),
		Limits:   tenantLimitsItem{l.GetLiveRuns(), l.GetLiveBytes(), l.GetNewRuns(), l.GetStickyKeys(), l.GetTopicBytes(), l.GetTopicSeconds(), l.GetStoredBytes()},
		LiveRuns: t.GetLiveRuns(), LiveBytes: t.GetLiveBytes(), StickyKeys: t.GetStickyKeys(), Workflows: t.GetWorkflows(), Workers: t.GetWorkers(),
		TopicBytes: t.GetTopicBytes(), StoredKeys: t.GetStoredKeys(), StoredBytes: t.GetStoredBytes(), Operates: t.GetOperates(), Deleted: t.GetDeleted(),
	}
}

func (s *server) listTenants(r *http.Request, _ state.TenantID) (any, error) {
	all, err := s.calls.Tenants(r.Context())
	if err != nil {
		return nil, err
	}
	out := tenantList{Rows: []tenantItem{}}
	for _, t := range all {
		out.Rows = append(out.Rows, describeTenant(t))
	}
	return out, nil
}

// changeTenant handles a request that changes a tenant. It reads the body and passes it to the function do, which makes
// the change. It returns the changed tenant.
func (s *server) changeTenant(r *http.Request, do func(actor string, in *tenantRequest) (*limpetv1.TenantInfo, error)) (any, error) {
	if _, err := s.calls.OperatorTenant(r.Context()); err != nil {
		return nil, err
	}
	var in tenantRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	t, err := do(callerName(r), &in)
	if err != nil {
		return nil, err
	}
	return describeTenant(t), nil
}

func (s *server) createTenant(r *http.Request, _ state.TenantID) (any, error) {
	return s.changeTenant(r, func(actor string, in *tenantRequest) (*limpetv1.TenantInfo, error) {
		return s.calls.CreateTenant(r.Context(), actor, in.Name, in.Limits.limits())
	})
}

func (s *server) patchTenant(r *http.Request, _ state.TenantID) (any, error) {
	return s.changeTenant(r, func(actor string, in *tenantRequest) (*limpetv1.TenantInfo, error) {
		return s.calls.SetTenant(r.Context(), actor, r.PathValue("name"), in.Name, in.Limits.limits())
	})
}

// deleteTenant deletes a tenant, and returns its last state.
func (s *server) deleteTenant(r *http.Request, _ state.TenantID) (any, error) {
	q := newQuery(r)
	cancel := q.flag("cancelRuns", false)
	if q.err != nil {
		return nil, q.err
	}
	t, err := s.calls.DeleteTenant(r.Context(), callerName(r), r.PathValue("name"), cancel)
	if err != nil {
		return nil, err
	}
	return describeTenant(t), nil
}
