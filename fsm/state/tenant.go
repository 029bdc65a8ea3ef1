package state

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// Tenant is a namespace of workflows, workers and runs. Every token belongs to one tenant.
type Tenant struct {
	ID          TenantID
	Name        string
	CreatedWall int64
	// CreatedSeq is the number of the command that created the tenant. It is 0 for the first tenant, which was created
	// with the cluster. Tokens of the first tenant can operate the cluster.
	CreatedSeq Seq
	Limits     TenantLimits
	// NewRunsUsedUntil enforces the limit of new runs per second. Each new run moves this time forward. With a limit of
	// 10 runs per second, for example, it moves by 100 ms. New runs are refused if this time is in the future and they
	// would move it more than a second ahead of the cluster time.
	NewRunsUsedUntil Instant
	// SweepAt is the time of the next step in deleting the data of a deleted tenant. It is 0 if the tenant was not
	// deleted.
	SweepAt Instant
	// Swept is the position in the list of runs up to which the runs of the deleted tenant were cancelled.
	Swept Seq
	// SweptWorker is the last worker whose lease was ended because the tenant was deleted.
	SweptWorker WorkerID
	Webhooks    *trigger.WebhookList
	// EventDrops is nil if no event with a scope was dropped. Since level 7.
	EventDrops *EventDrops
	// FolderHome is the result of [View.FolderHome]. Since level 10.
	FolderHome string
	// TicketsEndedAt is the highest [KeyDeletion.TicketFence] among the records that were dropped for lack of room. Since level 11.
	TicketsEndedAt int64
}

// TenantLimits limits the resources that a tenant may use. 0 means no limit.
type TenantLimits struct {
	// LiveRuns is the maximum number of unfinished runs.
	LiveRuns int64
	// LiveBytes is the maximum size of the inputs, outputs and metadata of all unfinished runs, in bytes.
	LiveBytes int64
	// NewRuns is the maximum number of runs that start per second.
	NewRuns int64
	// StickyKeys is the maximum number of sticky keys that are bound or have unfinished runs.
	StickyKeys int64
	// TopicBytes is the maximum size of all topics, in bytes.
	TopicBytes int64
	// TopicSeconds is how long messages of topics are stored. 0 means [DefaultTopicAge].
	TopicSeconds int64
	// StoredBytes is the maximum size of the state and the timers of all stored keys, in bytes.
	StoredBytes int64
}

// Fields implements codec.Object.
func (t *Tenant) Fields(c *codec.Codec) {
	codec.Str(c, 1, &t.ID)
	codec.Str(c, 2, &t.Name)
	codec.Num(c, 3, &t.CreatedWall)
	codec.Num(c, 4, &t.CreatedSeq)
	codec.Num(c, 5, &t.Limits.LiveRuns)
	codec.Num(c, 6, &t.Limits.LiveBytes)
	codec.Num(c, 7, &t.Limits.NewRuns)
	codec.Num(c, 8, &t.NewRunsUsedUntil)
	codec.Num(c, 9, &t.SweepAt)
	codec.Num(c, 10, &t.Swept)
	codec.Str(c, 11, &t.SweptWorker)
	codec.Opt(c, 12, &t.Webhooks)
	codec.Opt(c, 13, &t.EventDrops)
	codec.Num(c, 14, &t.Limits.StickyKeys)
	codec.Num(c, 15, &t.Limits.TopicBytes)
	codec.Num(c, 16, &t.Limits.TopicSeconds)
	codec.Num(c, 17, &t.Limits.StoredBytes)
	codec.Str(c, 18, &t.FolderHome)
	codec.Num(c, 19, &t.TicketsEndedAt)
}

// First reports whether the tenant was created with the cluster.
func (t *Tenant) First() bool { return t.CreatedSeq == 0 }

// IsDeleted reports whether the tenant was deleted. Its data may still exist.
func (t *Tenant) IsDeleted() bool { return t.SweepAt != 0 }

// Tenant returns a tenant by its ID. It finds a deleted tenant until all its data is deleted.
//
//go:noinline
func (v View) Tenant(id TenantID) (*Tenant, bool) { return tablesOf(v).tenants.Get(id) }

// LiveTenant returns a tenant by its ID. It does not find deleted tenants.
//
//go:noinline
func (v View) LiveTenant(id TenantID) (*Tenant, bool) {
	t, ok := tablesOf(v).tenants.Get(id)
	return t, ok && !t.IsDeleted()
}

// Tenants returns the tenants in the order in which they were created. It includes deleted tenants that still have
// data.
//
//go:noinline
func (v View) Tenants() []*Tenant {
	out := tablesOf(v).tenants.Values()
	slices.SortFunc(out, func(a, b *Tenant) int {
		return cmp.Or(cmp.Compare(a.CreatedSeq, b.CreatedSeq), cmp.Compare(a.ID, b.ID))
	})
	return out
}

// FirstTenant returns the tenant that was created with the cluster.
func (v View) FirstTenant() (*Tenant, bool) {
	for _, t := range v.Tenants() {
		return t, true
	}
	return nil, false
}

// TenantByName returns a tenant by its name, ignoring case. It does not find deleted tenants, whose names are free.
//
//go:noinline
func (v View) TenantByName(name string) (*Tenant, bool) {
	for _, t := range tablesOf(v).tenants.Values() {
		if !t.IsDeleted() && naming.Fold(t.Name) == naming.Fold(name) {
			return t, true
		}
	}
	return nil, false
}

// FindTenant returns a tenant by its ID or its name. It does not find deleted tenants.
func (v View) FindTenant(text string) (*Tenant, bool) {
	if t, ok := v.LiveTenant(TenantID(text)); ok {
		return t, true
	}
	return v.TenantByName(text)
}

// IsOnlyTenant reports whether the cluster has no other tenant, apart from deleted ones.
//
//go:noinline
func (v View) IsOnlyTenant(id TenantID) bool {
	alone := true
	tablesOf(v).tenants.Scan(func(other TenantID, t *Tenant) bool {
		alone = other == id || t.IsDeleted()
		return alone
	})
	return alone
}

// CountTenants returns the number of tenants, including deleted tenants that still have data.
//
//go:noinline
func (v View) CountTenants() int { return tablesOf(v).tenants.Len() }

// SetTenant stores a tenant. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetTenant(t *Tenant) {
	expiry := s.nextMessageExpiry(PublishedTopicsOf(t.ID))
	if old, had := tablesOf(s.View).tenants.Set(t.ID, t); had {
		s.stopTimer(TenantTimer, old.SweepAt, string(t.ID))
	}
	s.moveMessageTimer(PublishedTopicsOf(t.ID), expiry)
	s.setTimer(TenantTimer, t.SweepAt, string(t.ID))
}

// DeleteTenant removes a deleted tenant that has no data any more.
//
//go:noinline
func (s *State) DeleteTenant(t *Tenant) {
	s.stopTimer(TenantTimer, t.SweepAt, string(t.ID))
	tablesOf(s.View).tenants.Delete(t.ID)
}

// Usage contains the number and the size in bytes of the objects that a tenant has in the memory of each node.
type Usage struct {
	// Runs and Tasks are the runs and task runs in memory. Live counts only runs that have not ended.
	Runs, Tasks, Live int
	// Bytes is the size of the inputs, outputs and metadata of live runs.
	Bytes int
	// Workers includes lost workers. WorkerBytes does not, because lost workers are deleted after a while.
	Workers, WorkerBytes int
	// DefinitionBytes is the size of all versions of the tenant's workflows.
	DefinitionBytes int
	// Tokens counts token records, and Revocations counts revoked tokens. Endless counts revocations that never expire.
	Tokens, Revocations, Endless int
	// Fired counts one-time schedules that have fired.
	Schedules, ScheduleBytes, Fired int
	// Keys counts idempotency keys, except for the compact ones of callers, which CallerKeys counts.
	Keys, KeyBytes, CallerKeys int
	// Filters counts event filters.
	Filters, FilterBytes int
	// Rates counts rate limits.
	Rates int
	// Events counts stored events.
	Events, EventBytes int
	// StickyKeys counts the sticky keys that are bound or have unfinished runs.
	StickyKeys int
	// TopicBytes is the size of the tenant's topics, uploads and producers.
	TopicBytes int
	// StoredKeys counts the keys with stored state or timers, and StoredBytes is their size. StoredMemory is the part of it
	// that is in memory.
	StoredKeys, StoredBytes, StoredMemory int
}

// plus returns a Usage in which each field is the sum of this field in u and more.
func (u Usage) plus(more Usage) Usage {
	return Usage{
		u.Runs + more.Runs, u.Tasks + more.Tasks, u.Live + more.Live, u.Bytes + more.Bytes,
		u.Workers + more.Workers, u.WorkerBytes + more.WorkerBytes, u.DefinitionBytes + more.DefinitionBytes,
		u.Tokens + more.Tokens, u.Revocations + more.Revocations, u.Endless + more.Endless,
		u.Schedules + more.Schedules, u.ScheduleBytes + more.ScheduleBytes, u.Fired + more.Fired,
		u.Keys + more.Keys, u.KeyBytes + more.KeyBytes, u.CallerKeys + more.CallerKeys,
		u.Filters + more.Filters, u.FilterBytes + more.FilterBytes, u.Rates + more.Rates,
		u.Events + more.Events, u.EventBytes + more.EventBytes, u.StickyKeys + more.StickyKeys,
		u.TopicBytes + more.TopicBytes, u.StoredKeys + more.StoredKeys, u.StoredBytes + more.StoredBytes,
		u.StoredMemory + more.StoredMemory,
	}
}

// UsageOf returns the usage of a tenant.
//
//go:noinline
func (v View) UsageOf(t TenantID) Usage {
	u, _ := tablesOf(v).usage.Get(t)
	return u
}

// LiveBytes returns the size of the inputs, outputs and metadata of all runs that have not ended.
//
//go:noinline
func (v View) LiveBytes() int { return tablesOf(v).liveBytes }

// payloadBytesWithTasks returns the size of the inputs, outputs and metadata of a run and its task runs,
// and of the steps of durable tasks.
func (s *State) payloadBytesWithTasks(r *Run) int {
	n := r.runPayloadBytes()
	for _, id := range r.Tasks {
		if t, ok := tablesOf(s.View).tasks().Get(id); ok {
			n += t.taskPayloadBytes() + s.durableBytes(id)
		}
	}
	return n
}

// hasLiveRun reports whether the run of a task run has not ended.
func (s *State) hasLiveRun(t *TaskRun) bool {
	r, ok := tablesOf(s.View).runs().Get(t.Run)
	return ok && !r.Status.Final()
}

// addLiveUsage adds to the number of a tenant's live runs, and to their size in bytes. Negative numbers are subtracted.
func (s *State) addLiveUsage(t TenantID, live, bytes int) {
	if live != 0 || bytes != 0 {
		s.addUsage(t, Usage{Live: live, Bytes: bytes})
	}
}

// countNewRun adds a new run to the usage of its tenant. It counts the run as live.
func (s *State) countNewRun(r *Run) {
	s.addUsage(r.Tenant, Usage{Runs: 1, Tasks: len(r.Tasks), Live: 1, Bytes: r.runPayloadBytes()})
}

func (s *State) addUsage(t TenantID, more Usage) {
	tablesOf(s.View).liveBytes += more.Bytes
	u, _ := tablesOf(s.View).usage.Get(t)
	if u = u.plus(more); u == (Usage{}) {
		tablesOf(s.View).usage.Delete(t)
		return
	}
	tablesOf(s.View).usage.Set(t, u)
}

// NextLiveRuns returns unfinished runs for which match returns true. It begins at the position from in the list of
// runs. It stops when the returned runs together have at least maxTasks unfinished task runs, or when it has checked
// maxRuns runs. next is the position at which the next call must begin. more is false at the end of the list.
//
//go:noinline
func (v View) NextLiveRuns(match func(*Run) bool, from Seq, maxTasks, maxRuns int) (found []*Run, next Seq, more bool) {
	next = from
	tablesOf(v).runOrder.Ascend(from, func(at Seq, id RunID) bool {
		if maxRuns--; maxRuns < 0 || maxTasks <= 0 {
			more = true
			return false
		}
		next = at + 1
		if r, ok := tablesOf(v).runs().Get(id); ok && !r.Status.Final() && match(r) {
			found, maxTasks = append(found, r), maxTasks-int(r.Open)
		}
		return true
	})
	return found, next, more
}

// tenantWorkerKey orders workers by tenant.
type tenantWorkerKey struct {
	tenant TenantID
	worker WorkerID
}

func lessTenantWorker(a, b tenantWorkerKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.worker, b.worker)) < 0
}

// workerNameKey orders the workers of each tenant by name.
type workerNameKey struct {
	tenant TenantID
	name   string
	worker WorkerID
}

func lessWorkerName(a, b workerNameKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.name, b.name), cmp.Compare(a.worker, b.worker)) < 0
}

func (w *Worker) nameKey() workerNameKey { return workerNameKey{w.Tenant, w.Name, w.ID} }

// WorkersWithName calls visit for the workers of a tenant that have a name, ordered by ID, until visit returns false.
func (v View) WorkersWithName(t TenantID, name string, visit func(*Worker) bool) {
	tablesOf(v).workersByName.Ascend(workerNameKey{tenant: t, name: name}, func(k workerNameKey) bool {
		return k.tenant == t && k.name == name && visit(v.MustWorker(k.worker))
	})
}

// addWorkerToTenant adds a worker to the indexes and the usage of its tenant.
func (s *State) addWorkerToTenant(w *Worker) {
	tablesOf(s.View).workersOfTenants.Set(tenantWorkerKey{w.Tenant, w.ID})
	tablesOf(s.View).workersByName.Set(w.nameKey())
	s.addUsage(w.Tenant, Usage{Workers: 1, WorkerBytes: w.tenantCost()})
}

func (s *State) removeWorkerFromTenant(w *Worker) {
	tablesOf(s.View).workersOfTenants.Delete(tenantWorkerKey{w.Tenant, w.ID})
	tablesOf(s.View).workersByName.Delete(w.nameKey())
	s.addUsage(w.Tenant, Usage{Workers: -1, WorkerBytes: -w.tenantCost()})
}

// WorkersOf returns the workers of a tenant, ordered by ID.
func (v View) WorkersOf(t TenantID) []*Worker {
	return v.WorkersAfter(t, "", tablesOf(v).workersOfTenants.Len())
}

// WorkersAfter returns up to limit workers of a tenant, ordered by ID. It begins with the worker that follows after.
//
//go:noinline
func (v View) WorkersAfter(t TenantID, after WorkerID, limit int) (out []*Worker) {
	tablesOf(v).workersOfTenants.Ascend(tenantWorkerKey{t, after}, func(k tenantWorkerKey) bool {
		if k.tenant != t || len(out) == limit {
			return false
		}
		if w, ok := v.Worker(k.worker); ok && k.worker != after {
			out = append(out, w)
		}
		return true
	})
	return out
}

// deleteUpTo calls forget for up to limit objects of the list all. It returns false if the list is empty.
func deleteUpTo[T any](all []T, limit int, forget func(T)) bool {
	for _, x := range all[:min(limit, len(all))] {
		forget(x)
	}
	return len(all) > 0
}
