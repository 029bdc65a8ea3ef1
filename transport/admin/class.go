package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	maxListedClasses  = 200
	maxListedRefusals = 10
	// maxOverviewRooms limits the classes in the overview.
	maxOverviewRooms = 20
	// maxStoredSizeAge limits how long the sizes of stored keys are reused.
	maxStoredSizeAge = 30 * time.Second
)

// classCensus contains the data that the answers about a tenant's classes share.
type classCensus struct {
	view   state.View
	tenant state.TenantID
	// all is ordered by name. It includes the classes that have only stored keys.
	all    state.Classes
	sizes  map[string]*classstats.StoredSize
	window classstats.Window
}

func (s *Service) takeClassCensus(ctx context.Context) (*classCensus, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	c := &classCensus{view: s.view(), tenant: tenant, window: s.cfg.Calls.Window(tenant)}
	if c.sizes, err = s.storedSizes.get(tenant, func() (map[string]*classstats.StoredSize, error) { return s.readStoredSizes(ctx, tenant) }); err != nil {
		return nil, err
	}
	withMethods := c.view.Classes(tenant)
	c.all = slices.Clone(withMethods)
	for name := range c.sizes {
		if !withMethods.Has(name) {
			c.all = append(c.all, state.Class{Name: name, IsStored: true})
		}
	}
	slices.SortFunc(c.all, func(a, b state.Class) int { return cmp.Compare(a.Name, b.Name) })
	return c, nil
}

// ListClasses returns the classes of the tenant.
func (s *Service) ListClasses(ctx context.Context, _ *limpetv1.ListClassesRequest) (*limpetv1.ListClassesResponse, error) {
	c, err := s.takeClassCensus(ctx)
	if err != nil {
		return nil, err
	}
	out := &limpetv1.ListClassesResponse{More: len(c.all) > maxListedClasses, WindowSeconds: c.window.Length.Seconds(), LacksCalls: c.window.LacksCalls}
	for _, class := range c.all[:min(len(c.all), maxListedClasses)] {
		if err := cpubudget.Yield(ctx); err != nil {
			return nil, err
		}
		backlog, err := classstats.BacklogOf(ctx, c.view, c.tenant, class.Name)
		if err != nil {
			return nil, err
		}
		room := classstats.RoomOf(c.view, c.tenant, class.Name)
		out.Classes = append(out.Classes, c.classInfo(class, room, backlog, s.cfg.Calls.Stats(c.tenant, class.Name, false)))
	}
	return out, nil
}

// GetClass returns a class with its methods and its notable keys.
func (s *Service) GetClass(ctx context.Context, r *limpetv1.GetClassRequest) (*limpetv1.GetClassResponse, error) {
	if err := input.Name("name", r.GetName()); err != nil {
		return nil, err
	}
	c, err := s.takeClassCensus(ctx)
	if err != nil {
		return nil, err
	}
	class, ok := c.find(r.GetName())
	if !ok { // this node may not have applied the registration yet
		if err := s.calls.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
		if c, err = s.takeClassCensus(ctx); err != nil {
			return nil, err
		}
		if class, ok = c.find(r.GetName()); !ok {
			return nil, notFoundError("name", r.GetName(), "no class has this name", "see `limpet class list`; a class appears when its first worker starts")
		}
	}
	backlog, err := classstats.BacklogOf(ctx, c.view, c.tenant, class.Name)
	if err != nil {
		return nil, err
	}
	room, stats := classstats.RoomOf(c.view, c.tenant, class.Name), s.cfg.Calls.Stats(c.tenant, class.Name, true)
	advice := classstats.Advise(c.view, c.tenant, class, room, stats)
	out := &limpetv1.GetClassResponse{
		Info: c.classInfo(class, room, backlog, stats), WindowSeconds: c.window.Length.Seconds(), LacksCalls: c.window.LacksCalls,
		Evictions: stats.Total.Evictions, Advice: &limpetv1.CapacityAdvice{Code: advice.Code, Text: advice.Text},
		Refusals: mostFrequentRefusals(stats.Refusals, maxListedRefusals),
	}
	for _, m := range class.Methods {
		out.Methods = append(out.Methods, c.methodInfo(class, m, stats.ByMethod[m.Name]))
	}
	for _, m := range stats.Minutes {
		out.Minutes = append(out.Minutes, &limpetv1.CallMinute{EndMs: m.End.UnixMilli(), Calls: m.Calls, Failed: m.Failed, Refused: m.Refused})
	}
	for _, k := range backlog.Oldest {
		out.Unfinished = append(out.Unfinished, &limpetv1.RankedKey{
			Name: k.Key.Name(), Calls: int64(c.view.CountUnfinishedKeyRuns(k.Key)), RunId: string(k.Run), Method: k.Call.Method, Ms: exactMillis(time.Duration(k.Score)),
		})
	}
	addNotableKeys(out, stats, c.sizes[class.Name])
	out.WaitingForResource = longestWaitingKeys(c.view, classstats.WaitingNeeds(c.view, c.tenant, class.Name))
	return out, nil
}

// find prefers the exact name. Users also write a class as in their code, such as Chat.
func (c *classCensus) find(name string) (state.Class, bool) {
	if class, ok := c.all.Find(name); ok {
		return class, true
	}
	return c.all.Find(strings.ToLower(name))
}

func (c *classCensus) classInfo(class state.Class, room classstats.Room, backlog classstats.Backlog, stats *classstats.Stats) *limpetv1.ClassInfo {
	methods := slices.DeleteFunc(class.MethodNames(), func(name string) bool { return name == limpetv1.LoadMethod })
	out := &limpetv1.ClassInfo{
		Name: class.Name, Stored: class.IsStored, Methods: methods, Workers: int32(room.Workers),
		Room: keyRoom(class.Name, room), Calls: c.callStats(&stats.Total), UnfinishedCalls: int64(backlog.Calls),
	}
	for w := range c.view.WorkersOfClass(c.tenant, class.Name) {
		if version := w.Class(class.Name).Version; w.Lease.State != state.LeaseLost && !slices.Contains(out.GetVersions(), version) {
			out.Versions = append(out.Versions, version)
		}
	}
	slices.SortFunc(out.GetVersions(), func(a, b int32) int { return cmp.Compare(b, a) })
	if size := c.sizes[class.Name]; size != nil {
		out.StoredKeys, out.StoredBytes = int64(size.Keys), int64(size.Bytes)
	}
	return out
}

// methodInfo describes a method. stats is nil if it had no calls.
func (c *classCensus) methodInfo(class state.Class, m state.Method, stats *classstats.CallStats) *limpetv1.MethodInfo {
	task := &m.Version.Tasks[0]
	out := &limpetv1.MethodInfo{
		Name: m.Name, Workflow: m.Workflow.Name, Shared: m.Version.SharedMethod, TimerOnly: m.Version.TimerOnly,
		Paused: m.Workflow.Pause != nil, Retries: task.Retries,
		TimeoutSeconds: cmp.Or(task.ExecutionTimeout, c.view.Settings().ExecutionTimeout).Seconds(),
		Calls:          c.callStats(cmp.Or(stats, &classstats.CallStats{})),
	}
	for w := range c.view.WorkersOfClass(c.tenant, class.Name) {
		if classstats.AcceptsKeys(c.view, w, class.Name) && w.HasAction(task.Action) {
			out.Workers++
		}
	}
	return out
}

func (c *classCensus) callStats(s *classstats.CallStats) *limpetv1.CallStats {
	lastMinute := min(max(c.window.Length, time.Second), time.Minute)
	return &limpetv1.CallStats{
		Calls: s.Calls, Failed: s.Failed, Refused: s.Refused, Cancelled: s.Cancelled, PerSecond: float64(s.LastMinute.Calls) / lastMinute.Seconds(),
		Wait: timeStats(&s.Wait), Load: timeStats(&s.Load), Method: timeStats(&s.Method), Save: timeStats(&s.Save),
	}
}

func timeStats(t *classstats.Times) *limpetv1.TimeStats {
	return &limpetv1.TimeStats{Count: t.Count(), MedianMs: exactMillis(t.Percentile(50)), P99Ms: exactMillis(t.Percentile(99)), MaxMs: exactMillis(t.Max)}
}

func exactMillis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// addNotableKeys adds the lists of keys. size is nil if the class has no stored keys.
func addNotableKeys(out *limpetv1.GetClassResponse, stats *classstats.Stats, size *classstats.StoredSize) {
	for _, k := range stats.Busiest {
		out.Busiest = append(out.Busiest, &limpetv1.RankedKey{Name: k.Key.Name(), Calls: k.Score})
	}
	for _, k := range stats.Slowest {
		part, total := k.Call.LongestPart()
		out.Slowest = append(out.Slowest, &limpetv1.RankedKey{Name: k.Key.Name(), RunId: string(k.Run), Method: k.Call.Method, Ms: exactMillis(total), SlowestPart: part})
	}
	out.Failing, out.FailingWithoutRefused = failingKeys(stats.Failing), failingKeys(stats.FailingWithoutRefused)
	for _, k := range cmp.Or(size, &classstats.StoredSize{}).Largest {
		out.Largest = append(out.Largest, &limpetv1.RankedKey{Name: k.Key.Name(), Bytes: k.Score})
	}
}

func failingKeys(keys classstats.TopKeys) (out []*limpetv1.RankedKey) {
	for _, k := range keys {
		out = append(out, &limpetv1.RankedKey{Name: k.Key.Name(), Calls: k.Score, RunId: string(k.Run), Method: k.Call.Method, Error: k.Error})
	}
	return out
}

func keyRoom(class string, r classstats.Room) *limpetv1.KeyRoom {
	return &limpetv1.KeyRoom{
		Space: class, Keys: int64(r.Keys - r.Away), Idle: int64(r.Idle - r.AwayIdle), Away: int64(r.Away),
		Max: int64(r.Max), IsUnlimited: r.IsUnlimited, Waiting: int64(r.Waiting), Needed: int64(r.Needed), WaitingForDisk: int64(r.WaitingForDisk),
		Resource: classResource(r.Resource),
	}
}

// fullestKeyRooms returns the classes that have a worker or a waiting key. They are ordered by their number of waiting
// keys and then by the used share of their room, the highest first.
func fullestKeyRooms(v state.View, tenant state.TenantID) (out []*limpetv1.KeyRoom) {
	for _, class := range v.Classes(tenant) {
		if room := classstats.RoomOf(v, tenant, class.Name); room.Workers+room.Waiting+room.Keys > 0 {
			out = append(out, keyRoom(class.Name, room))
		}
	}
	share := func(r *limpetv1.KeyRoom) float64 {
		var ofKeys, ofResource float64
		if r.GetMax() > 0 {
			ofKeys = float64(r.GetKeys()) / float64(r.GetMax())
		}
		if x := r.GetResource(); x.GetTotal() > 0 {
			ofResource = (x.GetHeld() + x.GetHeldByOthers()) / x.GetTotal()
		}
		return max(ofKeys, ofResource)
	}
	slices.SortStableFunc(out, func(a, b *limpetv1.KeyRoom) int {
		return cmp.Or(cmp.Compare(b.GetWaiting(), a.GetWaiting()), cmp.Compare(share(b), share(a)))
	})
	return out[:min(len(out), maxOverviewRooms)]
}

// readKeys returns a reader for the current state, and a function that closes it. Without parked keys, it doesn't wait for the disk.
func (s *Service) readKeys(ctx context.Context) (_ state.KeyReader, done func(), _ error) {
	if v := s.view(); v.StoredTotal().ParkedKeys == 0 {
		return state.KeyReader{View: v}, func() {}, nil
	}
	values, err := s.calls.ReadValues(ctx)
	return values.Keys(), values.Close, err
}

func (s *Service) readStoredSizes(ctx context.Context, tenant state.TenantID) (map[string]*classstats.StoredSize, error) {
	keys, done, err := s.readKeys(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	return classstats.StoredSizes(ctx, keys, tenant)
}

// storedSizeCache keeps the sizes of stored keys if reading them has taken long, because open dashboards ask every second.
type storedSizeCache struct {
	mu       sync.Mutex
	byTenant map[state.TenantID]cachedSizes
}

type cachedSizes struct {
	expiresAt time.Time
	sizes     map[string]*classstats.StoredSize // shared by several callers, so it must not be changed
}

func (c *storedSizeCache) get(tenant state.TenantID, read func() (map[string]*classstats.StoredSize, error)) (map[string]*classstats.StoredSize, error) {
	began := time.Now()
	c.mu.Lock()
	maps.DeleteFunc(c.byTenant, func(_ state.TenantID, old cachedSizes) bool { return !began.Before(old.expiresAt) })
	kept, isKept := c.byTenant[tenant]
	c.mu.Unlock()
	if isKept {
		return kept.sizes, nil
	}
	sizes, err := read() // without the lock, because this can wait for the processor
	if took := time.Since(began); err == nil && took > minDurationToCache {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.byTenant == nil {
			c.byTenant = map[state.TenantID]cachedSizes{}
		}
		c.byTenant[tenant] = cachedSizes{time.Now().Add(min(maxStoredSizeAge, countReuseFactor*took)), sizes}
	}
	return sizes, err
}

// findClassesWithoutWorker returns a problem for each class whose stored keys no worker can load, for example because the
// class has a new name or namespace, or is no longer stored. It returns up to one more than maxProblems.
func findClassesWithoutWorker(v state.View) (out []*limpetv1.WorkflowProblem) {
	for _, class := range classesWithStoredKeys(v) {
		tenant, isLive := v.LiveTenant(class.Tenant())
		if !isLive || len(out) > maxProblems || hasStoringWorker(v, class.Tenant(), class.Space()) {
			continue
		}
		p := &limpetv1.WorkflowProblem{Tenant: tenant.Name, Workflow: class.Space(), Code: limpetv1.ProblemClassWithoutWorker}
		if parked, ok := v.ParkedClass(class); ok {
			p.StoredKeys, p.Timers = int64(parked.Keys), int64(parked.Timers)
		}
		for k := range v.ResidentKeys(class, "") {
			p.StoredKeys++
			p.Timers += int64(len(k.Timers))
		}
		out = append(out, p)
	}
	return out
}

// findBlockedKeys returns a problem for each class with a key that an interrupted method seems to block.
// It ignores keys without recent calls, because only a call can show that the method has returned.
func findBlockedKeys(v state.View) (out []*limpetv1.WorkflowProblem) {
	isInUse := func(b *state.Binding) bool { return b.IdleSince == 0 || v.Now().Sub(b.IdleSince) < time.Minute }
	for _, t := range v.Tenants() {
		reported := "" // the keys of a class are adjacent
		for b := range v.Bindings(t.ID, "") {
			if b.SeemsBlocked && isInUse(b) && b.ID.Space() != reported {
				reported = b.ID.Space()
				out = append(out, &limpetv1.WorkflowProblem{Tenant: t.Name, Workflow: reported, Code: limpetv1.ProblemCallsTimeOut, Run: string(b.Interrupted)})
			}
		}
	}
	return out
}

// classesWithStoredKeys returns the results of [state.KeyID.Class] in their order.
func classesWithStoredKeys(v state.View) (classes []state.KeyID) {
	for id, ok := firstResidentKey(v, ""); ok; {
		class := id.Class()
		classes = append(classes, class)
		id, ok = firstResidentKey(v, class[:len(class)-1]+"0") // skips the class, because this character follows the slash
	}
	for _, parked := range v.ParkedClasses() {
		classes = append(classes, parked.ID)
	}
	slices.Sort(classes)
	return slices.Compact(classes)
}

func firstResidentKey(v state.View, from state.KeyID) (state.KeyID, bool) {
	for k := range v.ResidentKeys("", from) {
		return k.ID, true
	}
	return "", false
}

// hasStoringWorker reports whether a worker has a class as a stored class. Paused workers count, and so do disconnected
// workers until they are lost.
func hasStoringWorker(v state.View, tenant state.TenantID, class string) bool {
	prefix := naming.Fold(class + ".")
	isStoredMethod := func(action string) bool {
		return strings.HasSuffix(action, limpetv1.StoredActionSuffix) && strings.HasPrefix(naming.Fold(action), prefix)
	}
	for w := range v.WorkersOfClass(tenant, class) {
		if !classstats.IsAway(w) && slices.ContainsFunc(w.Actions, isStoredMethod) {
			return true
		}
	}
	return false
}
