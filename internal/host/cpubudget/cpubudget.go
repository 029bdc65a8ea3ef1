// Package cpubudget limits the processor time that a process spends on expensive work for its
// callers, such as long lists, costly expressions and large payloads. So Raft, heartbeats and
// assignments always find an idle processor.
//
// Expensive work needs a permit. There are permits for half of the processors, and on average this
// work can use a quarter of the processor time. The budget measures how long each piece of work
// takes. If work has to wait for a permit, the tenant that has recently used the least time goes
// first. Within a tenant, the token that has used the least time goes first. Among callers without
// a token, the address that has used the least time goes first. So a caller with much expensive
// work mostly delays itself.
//
// The work of a call is part of its context. [Budget.Begin] adds it, and [Acquire] waits for a
// permit. Long work calls [Yield] from time to time, so that others get a permit. [Release] returns
// the permit while the call waits for something other than a processor.
//
// A busy node refuses work that has waited for too long. Work that nobody would repeat begins with
// [Budget.BeginPatient] instead, and waits until its context ends.
package cpubudget

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"runtime"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/host/cgroup"
)

const (
	// timeSlice is the time for which work keeps its permit while others are waiting.
	timeSlice = 10 * time.Millisecond
	// averageUseDivisor is a divisor: expensive work can use 1/averageUseDivisor of the processor time on average.
	averageUseDivisor = 4
	// burstPerPermit is the processor time for each permit that expensive work can use at once after a quiet time. Most calls
	// need less.
	burstPerPermit = 250 * time.Millisecond
	// usageHalfLife is the half-life of the processor time that the budget remembers for each caller.
	usageHalfLife = 10 * time.Second
	// When the budget remembers maxCallers callers, it removes those that have used less processor time than this.
	minRememberedUsage = time.Millisecond
	maxCallers         = 4096

	defaultMaxWaiting = 256
	defaultMaxWait    = 10 * time.Second
)

// LargePayload is the size of a payload, in bytes, from which decoding it counts as expensive.
// Smaller payloads need up to about 0.2 ms.
const LargePayload = 64 << 10

// Caller identifies the origin of a call. A caller without a token has only an address.
type Caller struct {
	Tenant, Token, Address string
}

// Config configures a [Budget]. Zero values select the defaults.
type Config struct {
	// Processors is the number of processors that the process can use. The default is GOMAXPROCS.
	Processors int
	// Quota is the number of processors that the process can use on average, if that is less than Processors. See [Quota].
	Quota float64
	// MaxWaiting limits how many calls wait for a permit, and MaxWait limits how long each of them
	// waits. The defaults are 256 calls and 10 seconds.
	MaxWaiting int
	MaxWait    time.Duration
}

// BusyError means that the node has too much expensive work. The call has changed nothing. A call that returns a list
// may already have read a part of it.
type BusyError struct {
	// After is the time that the client should wait before its next try.
	After  time.Duration
	reason string
}

// Error returns the reason as a sentence for the client.
func (e *BusyError) Error() string {
	return "this node is busy with calls that need much processor time: " + e.reason
}

// Budget limits the processor time for expensive work. It is safe for use by multiple goroutines. A
// nil Budget has no limits.
type Budget struct {
	cfg         Config
	permitCount int
	rate        float64 // number of processors that expensive work can use on average
	// maxDebt is the highest debt at which more work can start. The debt is the processor time that was used beyond the
	// average limit.
	maxDebt time.Duration

	mu            sync.Mutex
	running       int
	debt          time.Duration // processor time used beyond rate, at the time debtUpdatedAt
	debtUpdatedAt time.Time
	waiting       []*waiter
	patient       map[Caller]*patientQueue
	wakeTimer     *time.Timer // calls grantPermits when the debt is small enough; nil if no call waits for that
	usageByCaller map[Caller]usage
	stats         Stats
}

// Stats are the statistics of a budget.
type Stats struct {
	// Running is the amount of work with a permit, and Waiting the amount that waits for one.
	// MostRunning is the highest value of Running so far.
	Running, Waiting, MostRunning int
	// Used is the total time that expensive work has taken.
	Used time.Duration
	// Refused is the number of calls that have got a [BusyError].
	Refused int64
}

// usage is the processor time that a caller has recently used.
type usage struct {
	nanoseconds float64 // used nanoseconds, after their exponential decay until at
	at          time.Time
}

// decayed returns the usage in nanoseconds, after its exponential decay.
func (u usage) decayed(now time.Time) float64 {
	if u.nanoseconds == 0 {
		return 0
	}
	return u.nanoseconds * math.Exp2(-float64(now.Sub(u.at))/float64(usageHalfLife))
}

// waiter is work that waits for a permit.
type waiter struct {
	caller  Caller
	patient bool       // the work is never refused
	since   time.Time  // start of the call; of several calls of one caller, the oldest goes first, so that it can finish
	result  chan error // gets nil with the permit, or an error; has a buffer of 1
}

// New returns a budget that no work has used yet.
func New(cfg Config) *Budget {
	if cfg.Processors <= 0 {
		cfg.Processors = runtime.GOMAXPROCS(0)
	}
	if cfg.MaxWaiting <= 0 {
		cfg.MaxWaiting = defaultMaxWaiting
	}
	if cfg.MaxWait <= 0 {
		cfg.MaxWait = defaultMaxWait
	}
	processors := float64(cfg.Processors)
	if cfg.Quota > 0 {
		processors = min(processors, cfg.Quota)
	}
	permits := max(1, int(processors/2))
	share := processors / float64(cfg.Processors) // a burst must not use up a quota, because the kernel then stops the whole process
	return &Budget{
		cfg: cfg, permitCount: permits, rate: processors / averageUseDivisor, maxDebt: time.Duration(float64(burstPerPermit) * float64(permits) * share),
		usageByCaller: map[Caller]usage{}, patient: map[Caller]*patientQueue{},
	}
}

// Stats returns the current statistics.
func (b *Budget) Stats() Stats {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := b.stats
	out.Running, out.Waiting = b.running, len(b.waiting)
	for _, q := range b.patient {
		out.Waiting += q.length - len(q.first)
	}
	return out
}

// acquire waits for a permit. The call began at since.
func (b *Budget) acquire(ctx context.Context, c Caller, since time.Time) error {
	w, now := &waiter{caller: c, since: since, result: make(chan error, 1)}, time.Now()
	b.mu.Lock()
	b.waiting = append(b.waiting, w)
	b.grantPermits(now)
	b.refuseSurplus(now)
	b.mu.Unlock()
	select { // most calls get a permit at once, and need no timer
	case err := <-w.result:
		return err
	default:
	}
	timer := time.NewTimer(b.cfg.MaxWait)
	defer timer.Stop()
	var err error
	select {
	case err = <-w.result:
		return err
	case <-ctx.Done():
		err = ctx.Err()
	case <-timer.C:
		err = &BusyError{time.Second, fmt.Sprintf("the call waited for %v; try again later, or use another node", b.cfg.MaxWait)}
	}
	b.stopWaiting(w, err)
	return err
}

// patientQueue contains the patient work of one caller that waits for a permit. Only the first work is in
// Budget.waiting. So the choice of the next work stays fast, however many messages the streams of a caller contain.
type patientQueue struct {
	length int           // guarded by the mutex of the budget
	first  chan struct{} // contains a value while work of the queue is in Budget.waiting
}

// acquirePatiently waits for a permit until ctx ends. The patient work of one caller takes turns, so a short piece of
// work doesn't wait for the end of a long one.
func (b *Budget) acquirePatiently(ctx context.Context, c Caller) error {
	b.mu.Lock()
	q := b.patient[c]
	if q == nil {
		q = &patientQueue{first: make(chan struct{}, 1)}
		b.patient[c] = q
	}
	q.length++
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if q.length--; q.length == 0 {
			delete(b.patient, c)
		}
	}()
	select {
	case q.first <- struct{}{}:
		defer func() { <-q.first }()
	case <-ctx.Done():
		return ctx.Err()
	}
	w := &waiter{caller: c, patient: true, since: time.Now(), result: make(chan error, 1)}
	b.mu.Lock()
	b.waiting = append(b.waiting, w)
	b.grantPermits(w.since)
	b.mu.Unlock()
	select {
	case err := <-w.result:
		return err
	case <-ctx.Done():
		b.stopWaiting(w, ctx.Err())
		return ctx.Err()
	}
}

// stopWaiting removes w from the queue after it has stopped waiting. The parameter why is the error that the caller
// gets. If w got a permit at the same moment, the permit becomes free again.
func (b *Budget) stopWaiting(w *waiter, why error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, busy := errors.AsType[*BusyError](why); busy {
		b.stats.Refused++
	}
	for i, other := range b.waiting {
		if other == w {
			b.waiting = append(b.waiting[:i], b.waiting[i+1:]...)
			return
		}
	}
	if err := <-w.result; err == nil {
		b.running--
		b.grantPermits(time.Now())
	}
}

// release returns a permit, and charges the caller for the time that the work took.
func (b *Budget) release(c Caller, took time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running--
	now := time.Now()
	b.charge(c, took, now)
	b.grantPermits(now)
}

// shouldYield charges the caller for the time that its work took. It reports whether the work
// should return its permit, because other work is waiting or the budget is used up.
func (b *Budget) shouldYield(c Caller, took time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.charge(c, took, now)
	return len(b.waiting) > 0 || b.debt > b.maxDebt
}

// charge adds the duration of work to the debt, and to the usage of the caller and its tenant. The
// mutex must be locked.
func (b *Budget) charge(c Caller, took time.Duration, now time.Time) {
	b.updateDebt(now)
	b.debt += took
	b.stats.Used += took
	if len(b.usageByCaller) >= maxCallers {
		b.removeOldCallers(now)
	}
	groups := c.groups()
	for i, group := range groups {
		if i > 0 && group == groups[0] {
			break // a caller with only a tenant, such as a schedule, must not be charged twice
		}
		b.usageByCaller[group] = usage{b.usageByCaller[group].decayed(now) + float64(took), now}
	}
}

// groups returns the groups to which the usage of a caller is added: its tenant, and the caller
// itself. All callers without a token are one tenant.
func (c Caller) groups() [2]Caller { return [2]Caller{{Tenant: c.Tenant}, c} }

// removeOldCallers removes callers that have used little, or all callers if there are still too many. The
// mutex must be locked.
func (b *Budget) removeOldCallers(now time.Time) {
	for c, u := range b.usageByCaller {
		if u.decayed(now) < float64(minRememberedUsage) {
			delete(b.usageByCaller, c)
		}
	}
	if len(b.usageByCaller) >= maxCallers {
		clear(b.usageByCaller)
	}
}

// updateDebt reduces the debt by the processor time that has become available since the last call.
// The mutex must be locked.
func (b *Budget) updateDebt(now time.Time) {
	b.debt = max(0, b.debt-time.Duration(float64(now.Sub(b.debtUpdatedAt))*b.rate))
	b.debtUpdatedAt = now
}

// grantPermits gives free permits to waiting work, in the order of goesBefore. If the budget is used up, grantPermits
// sets a timer to continue later. The mutex must be locked.
func (b *Budget) grantPermits(now time.Time) {
	for len(b.waiting) > 0 && b.running < b.permitCount {
		b.updateDebt(now)
		if excess := b.debt - b.maxDebt; excess > 0 {
			if b.wakeTimer == nil {
				b.wakeTimer = time.AfterFunc(time.Duration(float64(excess)/b.rate)+1, func() {
					b.mu.Lock()
					defer b.mu.Unlock()
					b.wakeTimer = nil
					b.grantPermits(time.Now())
				})
			}
			return
		}
		next := 0
		for i := range b.waiting {
			if b.goesBefore(b.waiting[i], b.waiting[next], now) {
				next = i
			}
		}
		w := b.waiting[next]
		b.waiting = append(b.waiting[:next], b.waiting[next+1:]...)
		b.running++
		b.stats.MostRunning = max(b.stats.MostRunning, b.running)
		w.result <- nil
	}
}

// goesBefore reports whether a gets a permit before c. The mutex must be locked.
func (b *Budget) goesBefore(a, c *waiter, now time.Time) bool {
	x, y := a.caller.groups(), c.caller.groups()
	for i := range x {
		if x[i] == y[i] {
			continue
		}
		if m, n := b.usageByCaller[x[i]].decayed(now), b.usageByCaller[y[i]].decayed(now); m != n {
			return m < n
		}
	}
	return a.since.Before(c.since)
}

// refuseSurplus returns a [BusyError] to the waiting call that would get a permit last, if more than MaxWaiting calls
// wait. Patient work doesn't count. The mutex must be locked.
func (b *Budget) refuseSurplus(now time.Time) {
	if len(b.waiting) <= b.cfg.MaxWaiting {
		return
	}
	last, calls := 0, 0
	for i, w := range b.waiting {
		if w.patient {
			continue
		}
		if calls++; calls == 1 || !b.goesBefore(w, b.waiting[last], now) {
			last = i
		}
	}
	if calls <= b.cfg.MaxWaiting {
		return
	}
	w := b.waiting[last]
	b.waiting = append(b.waiting[:last], b.waiting[last+1:]...)
	b.stats.Refused++
	w.result <- &BusyError{time.Second, fmt.Sprintf("%d other calls are already waiting; make fewer calls at once, try again later, or use another node", b.cfg.MaxWaiting)}
}

// Quota returns the number of processors that the control groups of this process let it use on average, for example 0.5.
// It returns 0 if there is no quota, or if none can be read. root is the root directory.
//
// GOMAXPROCS follows the quota too, but it is rounded up, and never less than 2.
func Quota(root fs.FS) (processors float64) {
	groups, _ := cgroup.Find(root, "cpu")
	for _, g := range groups {
		read := func(name string) string {
			text, _ := fs.ReadFile(root, path.Join(g.Dir, name)) // the top group has no such files
			return string(text)
		}
		text := read("cpu.max")
		if !g.V2 {
			text = read("cpu.cfs_quota_us") + read("cpu.cfs_period_us")
		}
		var quota, period float64 // a group without a quota has "max" or -1
		_, err := fmt.Sscan(text, &quota, &period)
		if hasQuota := err == nil && quota > 0 && period > 0; hasQuota && (processors == 0 || quota/period < processors) {
			processors = quota / period
		}
	}
	return processors
}
