package rest

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

type rateLimitItem struct {
	Tenant string `json:"tenantId"`
	Key    string `json:"key"`
	Limit  int64  `json:"limitValue"`
	// Value is the number of units that are left.
	Value      int64     `json:"value"`
	Window     string    `json:"window"`
	LastRefill time.Time `json:"lastRefill"`
	// PausedUntil is set while no task can take units.
	PausedUntil *time.Time `json:"pausedUntil,omitempty"`
}

type rateLimitList struct {
	Rows       []rateLimitItem `json:"rows"`
	Pagination pagination      `json:"pagination"`
}

// listRateLimits lists the rate limits that a call has set. It also lists limits that only tasks have declared, until
// the current window of the limit ends.
func (s *server) listRateLimits(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	limit, offset := q.limitAndOffset(defaultRows)
	search, by, down := q.text("search"), q.text("orderByField"), q.oneOf("orderByDirection", "ASC", "DESC") == "DESC"
	orders := map[string]func(a, b *state.RateLimit) int{ // table of sort orders, used only for look-ups
		"key":        func(a, b *state.RateLimit) int { return cmp.Compare(a.Key, b.Key) },
		"value":      func(a, b *state.RateLimit) int { return cmp.Compare(a.Left, b.Left) },
		"limitValue": func(a, b *state.RateLimit) int { return cmp.Compare(a.Limit, b.Limit) },
	}
	order, ok := orders[cmp.Or(by, "key")]
	if !ok {
		q.addError(input.Invalid("orderByField", by, "must be key, value or limitValue", ""))
	}
	if q.err != nil {
		return nil, q.err
	}
	all := slices.DeleteFunc(s.Backend.View().RateLimits(tenant), func(x *state.RateLimit) bool { return !strings.Contains(x.Key, search) })
	slices.SortStableFunc(all, func(a, b *state.RateLimit) int {
		if down {
			a, b = b, a
		}
		return order(a, b)
	})
	out := rateLimitList{Rows: []rateLimitItem{}, Pagination: newPagination(limit, offset, len(all))}
	for _, x := range all[min(offset, len(all)):min(offset+limit, len(all))] {
		row := rateLimitItem{string(x.Tenant), x.Key, x.Limit, x.Left, "1 " + definition.WindowName(x.Window), time.Unix(0, x.FullAt).UTC(), nil}
		if x.PausedUntil != 0 {
			row.PausedUntil = new(time.Unix(0, x.PausedUntilWall).UTC())
		}
		out.Rows = append(out.Rows, row)
	}
	return out, nil
}

func (s *server) deleteRateLimit(r *http.Request, tenant state.TenantID) (any, error) {
	key := newQuery(r).text("key")
	if err := input.Name("key", key); err != nil {
		return nil, err
	}
	return nil, s.calls.DeleteRateLimit(r.Context(), tenant, operatorName(r), key)
}
