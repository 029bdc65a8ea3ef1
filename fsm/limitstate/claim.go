package limitstate

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// ClaimID identifies a [Claim], which is the request of a run or task run for places at limits.
type ClaimID string

// RunClaim returns the ID of a run's claim to the limits of its workflow. It is the ID of the run, because these claims
// are looked up often and must not allocate memory.
func RunClaim(r ids.Run) ClaimID { return ClaimID(r) }

// TaskRunClaim returns the ID of a task run's claim to the limits of its task.
func TaskRunClaim(t ids.TaskRun) ClaimID { return ClaimID("t" + t) }

// Stage is the state of a claim. The documentation of package limits has a diagram.
type Stage uint8

const (
	// NeedsKeys means that expressions of the limits have not been evaluated yet.
	NeedsKeys Stage = iota
	// Idle means that the run or task run requests no place at the moment, because none of its task runs is queued, or
	// because the run as a whole must get a place first.
	Idle
	// Waiting means that the run or task run waits, because a limit has no room for it or others come first.
	Waiting
	// Admitted means that the task runs may be assigned to workers. The first of these assignments takes the places.
	Admitted
	// WorkerAway means that the run is pinned HARD to a worker that is not connected. The task runs wait for that
	// worker and not for a place.
	WorkerAway
	// Holding means that the run or task run has a place at each of its limits.
	Holding
)

// Claim is the request of a run, or of one of its task runs, for places at concurrency limits and for units of rate
// limits.
type Claim struct {
	Run ids.Run
	// Task is empty if the run as a whole needs the places.
	Task ids.TaskRun
	// Seq and Priority determine the order in which runs get places: a higher Priority comes first, and then a lower
	// Seq.
	Seq      clock.Seq
	Priority int32
	// Keys lists the limits in the order in which the run takes its places; see [Claim.SortKeys].
	Keys  []Key
	Stage Stage
	// The run has places at the first Taken keys. The first Shared of these places belong to an ancestor of the run. The
	// run may use them too, because the ancestor waits for it.
	Taken, Shared int32
	// Readmitted means that the run has given back a place and requests it again. Limits that cancel new runs don't
	// cancel it, because it isn't new.
	Readmitted bool
	// Worker is the worker that the run is pinned to, if any. Hard means that the run can't use another worker.
	Worker ids.Worker
	Hard   bool
	// UnitsTakenAt is the time when the task run took its units of rate limits, or 0. If an attempt has started, its
	// units are used up when it ends. Otherwise, the next attempt can use them. It is UnitsUsed after the eviction of a
	// durable task.
	UnitsTakenAt clock.Instant
	// FullKey is the index in [Claim.NextKeys] of the limit that had no room for the waiting run. When this limit has
	// room again, the state uses FullKey to find the first claim of each queue.
	FullKey int32
	// BatchGroup is the value of a batch task's group key.
	BatchGroup string
	// Borrows means that the run has an extra place beyond a limit, because an ancestor has a place there and waits for
	// the run.
	Borrows bool
}

// UnitsUsed is a value of UnitsTakenAt. The next attempt needs no new units, but they can't be returned any more, because an
// attempt has started with them. It is lower than the start of every window.
const UnitsUsed = clock.Instant(math.MinInt64)

// Key is one limit of a claim, together with the value of the limit's expression for the run. For example, a limit for
// each customer has a key for each customer.
type Key struct {
	Strategy definition.LimitStrategy
	// Key is made by [WorkflowKey], [TenantKey] or [RateKey]. It is empty until the expression has been evaluated.
	Key string
	// Units is the number of units that the claim needs of a rate limit. Limit and Window are the size of the rate
	// limit if the task declares it, else 0. For a concurrency limit with an expression for its size, Limit is the
	// value of that expression for this run.
	Units, Limit int64
	Window       time.Duration
}

// TakenWithoutWorker reports whether the claim takes its place at this key as soon as there is room, without waiting
// for a worker. This is true for limits that cancel runs. The claim takes all other places together, when a task run is
// assigned to a worker.
func (k *Key) TakenWithoutWorker() bool { return acquisitionStep(k.Strategy) < stepWithWorker }

// Fields implements codec.Object.
func (k *Key) Fields(c *codec.Codec) {
	codec.Num(c, 1, &k.Strategy)
	codec.Str(c, 2, &k.Key)
	codec.Num(c, 3, &k.Units)
	codec.Num(c, 4, &k.Limit)
	codec.Num(c, 5, &k.Window)
}

// Fields implements codec.Object.
func (c *Claim) Fields(x *codec.Codec) {
	codec.Str(x, 1, &c.Run)
	codec.Str(x, 2, &c.Task)
	codec.Num(x, 3, &c.Seq)
	codec.Num(x, 4, &c.Priority)
	codec.Subs(x, 5, &c.Keys)
	codec.Num(x, 6, &c.Stage)
	codec.Num(x, 7, &c.Taken)
	codec.Num(x, 8, &c.Shared)
	codec.Flag(x, 9, &c.Readmitted)
	codec.Name(x, 10, &c.Worker)
	codec.Flag(x, 11, &c.Hard)
	codec.Num(x, 12, &c.UnitsTakenAt)
	codec.Num(x, 13, &c.FullKey)
	codec.Str(x, 14, &c.BatchGroup)
	codec.Flag(x, 15, &c.Borrows)
}

// ID returns the ID of the claim.
func (c *Claim) ID() ClaimID {
	if c.Task != "" {
		return TaskRunClaim(c.Task)
	}
	return RunClaim(c.Run)
}

// SortKeys sorts the keys by the order in which the claim takes its places, and merges equal keys. Keys for which
// shared returns true come first: an ancestor of the run has a place there, which the claim may use too. SortKeys moves
// the group key of a batch task, which isn't a limit, to BatchGroup.
func (c *Claim) SortKeys(shared func(Key) bool) {
	if len(c.Keys) == 1 && c.Keys[0].Strategy != definition.BatchGroupKey && !shared(c.Keys[0]) {
		c.Shared, c.Taken = 0, 0
		return
	}
	slices.SortFunc(c.Keys, compareKeys)
	once := c.Keys[:0:0]
	for _, k := range c.Keys {
		if k.Strategy == definition.BatchGroupKey {
			c.BatchGroup = k.Key[1:]
			continue
		}
		if last := len(once) - 1; last >= 0 && once[last].Key == k.Key {
			once[last].Units += k.Units
		} else {
			once = append(once, k)
		}
	}
	c.Keys = once
	var own []Key
	with := c.Keys[:0:0]
	for _, k := range c.Keys {
		if shared(k) {
			with = append(with, k)
		} else {
			own = append(own, k)
		}
	}
	c.Shared, c.Taken = int32(len(with)), int32(len(with))
	c.Keys = append(with, own...)
}

// BorrowedKeys returns the keys at which the claim has an extra place beyond the limit; see Borrows. An ancestor that
// holds a place allows only one extra place at a time.
func (c *Claim) BorrowedKeys() (out []Key) {
	for _, k := range c.Keys[:c.Taken] {
		if c.Borrows && ClaimAbove(k.Key) != "" {
			out = append(out, k)
		}
	}
	return out
}

// KeysWithComputedSize returns the keys of those concurrency limits whose size was computed by an expression for this
// run.
func (c *Claim) KeysWithComputedSize() (out []Key) {
	for _, k := range c.Keys {
		if k.Limit > 0 && k.Strategy != definition.RateLimitUnits && c.Stage > NeedsKeys {
			out = append(out, k)
		}
	}
	return out
}

// HasAllKeys reports whether the expressions of all limits have been evaluated for the run.
func (c *Claim) HasAllKeys() bool {
	return !slices.ContainsFunc(c.Keys, func(k Key) bool { return k.Key == "" })
}

// KeyAt returns the key with which the claim requests a place at one limit. base identifies the limit, in the form that
// [BaseKey] returns. If the claim doesn't need this limit, the result is empty.
func (c *Claim) KeyAt(base string) (k Key) {
	if i := slices.IndexFunc(c.Keys, func(k Key) bool { return BaseKey(k.Key) == base }); i >= 0 {
		k = c.Keys[i]
	}
	return k
}

// These arguments of [Claim.Keep] select the places that a claim keeps.
const (
	// KeepForRun is for a task run that can't start because its run as a whole waits for a place. The claim of the task
	// run keeps only its places at limits that never queue runs.
	KeepForRun = stepOneByOne
	// KeepForPause is for a task run that waits for its next attempt or for the end of its workflow's pause, and for one
	// that requests its places again. The claim keeps its places at limits that cancel runs, and gives back all others.
	KeepForPause = stepWithWorker
)

// Keep returns a copy of the claim that has given back some of its places. order is KeepForRun or KeepForPause. The
// copy keeps all places that it shares with an ancestor of its run.
func (c *Claim) Keep(order int) *Claim {
	n := *c
	for n.Taken = c.Shared; n.Taken < c.Taken && acquisitionStep(c.Keys[n.Taken].Strategy) < order; n.Taken++ {
	}
	return &n
}

// CountNeeded returns the number of keys at which the claim needs places or units. It omits rate limits whose units the
// claim already has. Rate limits are the last keys.
func (c *Claim) CountNeeded() int {
	n := len(c.Keys)
	for c.UnitsTakenAt != 0 && n > 0 && c.Keys[n-1].Strategy == definition.RateLimitUnits {
		n--
	}
	return n
}

// NextKeys returns the keys that the claim has to take next: a single key, or all remaining ones, which it takes
// together.
func (c *Claim) NextKeys() []Key {
	rest := c.Keys[c.Taken:c.CountNeeded()]
	if len(rest) > 0 && rest[0].TakenWithoutWorker() {
		return rest[:1]
	}
	return rest
}

// Queue returns the name of the queue in which the run or task run waits for its next places. All members of a queue
// need the same keys.
func (c *Claim) Queue() string {
	next := c.NextKeys()
	if len(next) == 1 {
		return next[0].Key
	}
	keys := make([]string, len(next))
	for i := range next {
		keys[i] = next[i].Key
	}
	return strings.Join(keys, "\n")
}

// These constants are the steps in which a claim takes its places, in this order. All claims use the same order, so
// that no two of them wait for each other.
const (
	stepImmediate  = iota // taken first, without waiting; if there is no place, the limit cancels a run
	stepOneByOne          // taken one by one; the claim holds these places while it waits for the next one
	stepWithWorker        // taken all together, with the assignment to a worker
	stepUnits             // units of rate limits; taken at the same time, but used up and not given back
)

func acquisitionStep(s definition.LimitStrategy) int {
	switch s {
	case definition.CancelInProgress, definition.CancelNewest:
		return stepImmediate
	case definition.CancelQueuedExceptNewest, definition.CancelQueuedExceptOldest:
		return stepOneByOne
	case definition.RateLimitUnits:
		return stepUnits
	case definition.GroupRoundRobin, definition.BatchGroupKey:
	}
	return stepWithWorker
}

func compareKeys(a, b Key) int {
	return cmp.Or(cmp.Compare(acquisitionStep(a.Strategy), acquisitionStep(b.Strategy)), cmp.Compare(a.Key, b.Key))
}
