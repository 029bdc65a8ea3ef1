package rest

import (
	"net/http"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/storedjson"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/class"
)

const (
	// statePath is followed by the name of a stored class.
	statePath       = "/api/v1/state/"
	stateRoutesHint = "use GET /api/v1/state/CLASS/KEY with an escaped key, /api/v1/state/CLASS?key=KEY for any key, or /api/v1/state/CLASS for a list"
)

type storedKeyAnswer struct {
	storedjson.Key

	Cursor string `json:"cursor"`
}

type storedKeyList struct {
	Rows []storedjson.Key `json:"rows"`
	Next string           `json:"next,omitempty"`
}

func (s *server) getState(r *http.Request, tenant state.TenantID) (any, error) {
	return s.describeStoredKey(r, tenant, r.PathValue("key"))
}

func (s *server) describeStoredKey(r *http.Request, tenant state.TenantID, key string) (any, error) {
	className := r.PathValue("class")
	k, cursor, err := class.StoredKey(r.Context(), s.calls, tenant, className, key)
	if err != nil {
		return nil, err
	}
	if k != nil {
		return storedKeyAnswer{storedjson.Describe(k, true), cursor.String()}, cpubudget.YieldIfLarge(r.Context(), int(k.GetBytes()))
	}
	hint := "a key is stored when a call changes its state or sets a timer; GET " + statePath + "CLASS lists the stored keys"
	if view := s.Backend.View(); !view.HasStoredKeys(tenant, class.StoredClassName(view, tenant, className)) {
		hint = "the class has no stored keys at all; check its name and its namespace, and that it is a stored class"
	}
	return nil, apierror.NotFound("key", className+"/"+key, "nothing is stored for this key", hint)
}

// listStates returns a page of the stored keys of a class. With the parameter key, it answers like getState, because a path
// can't contain the keys ".", ".." and "/".
func (s *server) listStates(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	if key := q.text("key"); q.values.Has("key") {
		if q.values.Has("prefix") || q.values.Has("after") {
			return nil, input.Invalid("key", key, "can't be combined with prefix or after", "")
		}
		return s.describeStoredKey(r, tenant, key)
	}
	req := &limpetv1.ListStatesRequest{
		Space: r.PathValue("class"), Prefix: q.text("prefix"), After: q.text("after"),
		Limit: int32(q.number("limit", 0, 1, class.MaxStoredKeysPerCall)), WithValues: q.flag("values", false),
	}
	if q.err != nil {
		return nil, q.err
	}
	page, err := class.ListStoredKeys(r.Context(), s.calls, tenant, req)
	out := storedKeyList{Rows: []storedjson.Key{}, Next: page.GetNext()}
	for _, k := range page.GetKeys() {
		out.Rows = append(out.Rows, storedjson.Describe(k, req.GetWithValues()))
	}
	return out, err
}
