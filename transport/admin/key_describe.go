package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
)

// These constants limit the events on the page of a key.
const maxListedKeyEvents, maxListedEventBytes = 10, 1000

// describePortsTimeout limits how long a frozen worker delays the page of its key.
const describePortsTimeout = time.Second

// DescribeKey returns where a key is or why it has left its worker, its stored data, its watchers and events, its ports, and the
// methods of its class.
func (s *Service) DescribeKey(ctx context.Context, r *limpetv1.DescribeKeyRequest) (*limpetv1.DescribeKeyResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	asked, err := call.ParseKeyName("name", tenant, r.GetName())
	if err != nil {
		return nil, err
	}
	if r.GetWithPortOutput() && !mayReadStoredState(ctx) {
		return nil, &auth.Error{Kind: auth.Forbidden, Text: "a server's output can contain the key's data, so it needs a token of the role client or operate"}
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil { // operators also need the answer while the cluster has no leader
		request.Warn(ctx, nil, "the key may have changed: "+call.ErrNotUpToDate.Error())
	}
	values, err := s.calls.ReadValues(ctx)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	v := values.View
	all := v.Classes(tenant)
	id := exactKey(v, all, asked)
	if v, err = values.Keys().ViewWith(id); err != nil {
		return nil, err
	}
	found, isClass := all.Find(id.Space())
	hasPorts := slices.ContainsFunc(found.Methods, isLoadMethod)
	// Screens offer to call the remaining methods.
	found.Methods = slices.DeleteFunc(found.Methods, func(m state.Method) bool { return m.Version.TimerOnly || isLoadMethod(m) })
	out := &limpetv1.DescribeKeyResponse{Methods: found.MethodNames(), IsStoredClass: found.IsStored, Folder: keyFolderInfo(v, id), HasPorts: hasPorts}
	out.LoadFailedOn = workersOfFailedLoads(v, id)
	if id != asked {
		out.ExactName = id.Name()
	}
	if v.HasStickyKey(id) {
		out.InUse = stickyKeyDetails(v, id)
		out.InUse.NotSaved = s.whyNotSaved(v, id)
		if r.GetWithCallSummaries() {
			for _, info := range out.GetInUse().GetRuns() {
				if err := addCallSummary(ctx, v, info); err != nil {
					return nil, err
				}
			}
		}
	}
	if events, ok := v.Topic(state.KeyTopicID(id)); ok {
		out.Events = events.CountMessages()
		if mayReadStoredState(ctx) {
			out.LatestEvents = latestKeyEvents(v, events)
		}
	}
	stored, hasData := v.StoredKey(id)
	if hasData {
		out.NearLimits, out.HidesStored = nearLimitsOf(ctx, stored), !mayReadStoredState(ctx)
		if !out.GetHidesStored() {
			if stored, err = values.Load(stored); err != nil {
				return nil, err
			}
			out.Stored = class.DescribeStoredKey(v, stored, true)
		}
	}
	if hasData || found.IsStored {
		if err := s.addWatchers(ctx, id, out); err != nil {
			return nil, err
		}
	}
	if err := s.addPorts(ctx, v, id, r.GetWithPortOutput(), out); err != nil {
		return nil, err
	}
	if _, isBound := v.Binding(id); !isBound {
		if out.Left, err = s.findDeparture(ctx, v, id, isClass, found.IsStored); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func latestKeyEvents(v state.View, events *state.Topic) (out []*limpetv1.KeyEventInfo) {
	for e := range v.Messages(events, max(events.Removed, events.Last-maxListedKeyEvents)) {
		out = append(out, &limpetv1.KeyEventInfo{
			Index: e.Index, AtMs: nanosToMillis(e.Wall), Value: input.Cut(string(e.Message), maxListedEventBytes), Bytes: int64(len(e.Message)),
		})
	}
	slices.Reverse(out)
	return out
}

func (s *Service) addWatchers(ctx context.Context, id state.KeyID, out *limpetv1.DescribeKeyResponse) error {
	if s.cfg.CountWatchers == nil {
		return nil
	}
	return cpubudget.Wait(ctx, func() error {
		out.Watchers, out.LacksWatchers = s.cfg.CountWatchers(ctx, id)
		return nil
	})
}

func isLoadMethod(m state.Method) bool { return m.Name == limpetv1.LoadMethod }

// addPorts adds the ports of the key's instance. If its worker doesn't answer, it adds the reason, because an operator needs
// the rest of the page above all then.
func (s *Service) addPorts(ctx context.Context, v state.View, id state.KeyID, withOutput bool, out *limpetv1.DescribeKeyResponse) error {
	instance, ok := fsm.FindInstance(v, id)
	if !ok {
		return nil
	}
	if out.HasPorts = instance.HasPorts; !instance.HasPorts || s.cfg.DescribePorts == nil {
		return nil
	}
	return cpubudget.Wait(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, describePortsTimeout)
		defer cancel()
		ports, err := s.cfg.DescribePorts(ctx, id, withOutput)
		switch {
		case err != nil && ctx.Err() != nil:
			out.PortsError = "the worker hasn't answered within " + describePortsTimeout.String()
		case err != nil:
			out.PortsError = input.Line(err.Error())
		case len(ports) == 0:
			out.PortsError = "the worker has no loaded instance at the moment"
		default:
			out.Ports = ports
		}
		for _, p := range out.GetPorts() {
			if !mayReadStoredState(ctx) { // a server's output can contain the key's data
				p.Problem = ""
			}
		}
		return nil
	})
}

// exactKey corrects the case of a class: users may write Chat, as in their code, but the libraries register chat. The spaces
// of other sticky keys must be written exactly.
func exactKey(v state.View, all state.Classes, id state.KeyID) state.KeyID {
	if all.Has(id.Space()) || v.HasStickyKey(id) || v.HasStoredKeys(id.Tenant(), id.Space()) {
		return id
	}
	for _, c := range all {
		if strings.EqualFold(c.Name, id.Space()) {
			return state.NewKeyID(id.Tenant(), c.Name, id.Key())
		}
	}
	if lower := strings.ToLower(id.Space()); v.HasStoredKeys(id.Tenant(), lower) { // no worker has registered the class yet
		return state.NewKeyID(id.Tenant(), lower, id.Key())
	}
	return id
}

func mayReadStoredState(ctx context.Context) bool {
	claims, ok := auth.FromContext(ctx)
	return ok && claims.Role.May(auth.RequiredPermissions(limpetv1.Member_GetState_FullMethodName))
}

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
		if size := f.JSONLength(); size > largest {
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
func findFullestKeys(ctx context.Context, keys state.KeyReader, own state.TenantID) (out []*limpetv1.KeyLimitUse, _ error) {
	var fullest []keyLimitUse
	reads, percentToBeat := 0, 0
	for k, err := range keys.Notable("", state.ByFullness, maxFullestKeys) {
		if err != nil {
			return nil, err
		}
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
		tenant, isLive := keys.View.LiveTenant(k.ID.Tenant())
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
