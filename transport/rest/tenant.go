package rest

import (
	"fmt"
	"net/http"
	"strings"
	"time"
	"unicode"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// resourceMeta contains the ID and the times of a resource. It is the first member of every resource in an answer.
type resourceMeta struct {
	ID        string    `json:"id"`
	CreatedAt time.Time `json:"createdAt"`
	UpdatedAt time.Time `json:"updatedAt"`
}

// newResourceMeta returns the metadata of a resource. Times are in Unix nanoseconds.
func newResourceMeta(id string, created, updated int64) resourceMeta {
	return resourceMeta{id, time.Unix(0, created).UTC(), time.Unix(0, max(created, updated)).UTC()}
}

// pagination is the position of a page in a list. On the last page, Next is equal to Current.
type pagination struct {
	Current int `json:"current_page"`
	Next    int `json:"next_page"`
	Pages   int `json:"num_pages"`
}

type tenantAnswer struct {
	Metadata resourceMeta `json:"metadata"`
	Name     string       `json:"name"`
	Slug     string       `json:"slug"`
	// Version is the version of the protocol. SDKs use it to decide which calls they can make.
	Version string `json:"version"`
}

// checkTenantInPath returns an error if the path contains another tenant than the token.
func checkTenantInPath(r *http.Request, own state.TenantID) error {
	named := strings.ToLower(r.PathValue("tenant"))
	if named == "" || named == string(own) {
		return nil
	}
	return &auth.Error{
		Kind: auth.Forbidden,
		Text: fmt.Sprintf("the path names tenant %q, but the token is for tenant %q; use a token for the tenant in the path", input.Shorten(named), own),
	}
}

func (s *server) getTenant(r *http.Request, tenant state.TenantID) (any, error) {
	_, t, ok, err := call.Find(r.Context(), s.calls, func(v state.View) (*state.Tenant, bool) { return v.Tenant(tenant) })
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, newRefusal(fsm.CodeNotFound, "tenant", string(tenant), "no such tenant", "use a token of this cluster")
	}
	return tenantAnswer{
		Metadata: newResourceMeta(string(t.ID), t.CreatedWall, t.CreatedWall), Name: t.Name, Slug: slug(t.Name), Version: "V1",
	}, nil
}

// slug converts a name to a form that is safe in a URL.
func slug(name string) string {
	words := strings.FieldsFunc(strings.ToLower(name), func(c rune) bool { return !unicode.IsLetter(c) && !unicode.IsDigit(c) })
	return strings.Join(words, "-")
}

// The following calls are about all tenants, and only for operators of the cluster.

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
