package rest

import (
	"fmt"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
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
