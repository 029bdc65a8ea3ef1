package admin

import (
	"cmp"
	"context"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
)

const (
	// nearLimitPercent is the share of a limit from which the page of a key warns.
	nearLimitPercent = 80
	maxFullestKeys   = 10
	keysPerYield     = 1024
	keyBytesLimit    = "bytes"
)

// keyLimitUse is the use of one limit by one stored key.
type keyLimitUse struct {
	fsm.LimitUse

	key *state.StoredKey
}

func limitsOfKey(k *state.StoredKey) [3]keyLimitUse {
	return [...]keyLimitUse{
		{fsm.LimitUse{Name: keyBytesLimit, Used: k.Size(), Max: limpetv1.MaxStoredKeyBytes}, k},
		{fsm.LimitUse{Name: "fields", Used: len(k.Values), Max: limpetv1.MaxStoredFields}, k},
		{fsm.LimitUse{Name: "timers", Used: len(k.Timers), Max: limpetv1.MaxKeyTimers}, k},
	}
}

func compareFullestFirst(a, b keyLimitUse) int { return cmp.Compare(b.Percent(), a.Percent()) }

// describe names the largest field only if the caller may read the state, because the names of a dict's fields are data.
func (u keyLimitUse) describe(ctx context.Context) *limpetv1.KeyLimitUse {
	out := &limpetv1.KeyLimitUse{Space: u.key.ID.Space(), Key: u.key.ID.Key(), Limit: u.Name, Used: int64(u.Used), Max: int64(u.Max)}
	if u.Name != keyBytesLimit || !mayReadStoredState(ctx) {
		return out
	}
	largest := 0
	for _, f := range u.key.Values {
		if size := len(f.JSON()); size > largest {
			largest, out.LargestField = size, f.Name
		}
	}
	return out
}

// nearLimitsOf returns the limits that a key has nearly reached.
func nearLimitsOf(ctx context.Context, k *state.StoredKey) (out []*limpetv1.KeyLimitUse) {
	for _, u := range limitsOfKey(k) {
		if u.Percent() >= nearLimitPercent {
			out = append(out, u.describe(ctx))
		}
	}
	return out
}

// findFullestKeys returns the keys of all tenants that are closest to a limit. For tenants other than own, it names only
// the class.
func findFullestKeys(ctx context.Context, v state.View, own state.TenantID) (out []*limpetv1.KeyLimitUse, _ error) {
	var fullest []keyLimitUse
	reads, percentToBeat := 0, 0
	for k := range v.StoredKeys("", "") {
		if reads++; reads%keysPerYield == 0 {
			if err := cpubudget.Yield(ctx); err != nil {
				return nil, err
			}
		}
		limits := limitsOfKey(k)
		closest := slices.MinFunc(limits[:], compareFullestFirst)
		if closest.Percent() <= percentToBeat {
			continue
		}
		tenant, isLive := v.LiveTenant(k.ID.Tenant())
		if !isLive {
			continue
		}
		closest.Tenant = tenant.Name
		fullest = append(fullest, closest)
		slices.SortStableFunc(fullest, compareFullestFirst)
		if len(fullest) >= maxFullestKeys {
			fullest, percentToBeat = fullest[:maxFullestKeys], fullest[maxFullestKeys-1].Percent()
		}
	}
	for _, u := range fullest {
		use := u.describe(ctx)
		if u.key.ID.Tenant() != own {
			use.Tenant, use.Key, use.LargestField = u.Tenant, "", ""
		}
		out = append(out, use)
	}
	return out, nil
}
