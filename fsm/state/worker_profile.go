package state

import (
	"fmt"
	"hash/fnv"
	"iter"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// profileKey identifies a profile: a group of workers with the same tenant, actions, labels and slots. The scheduler
// chooses a profile first, and then its least loaded worker. So its cost does not grow with the number of workers.
type profileKey string

// Profile is a group of workers that have the same actions, labels and slots.
type Profile struct {
	Key            string
	Tenant         TenantID
	Actions        []string
	Labels         []Label
	Slots          []definition.Slots
	Serving, count int // Serving counts the workers that are connected and neither paused nor draining, and count all workers
}

// Count returns the number of workers, including lost ones.
func (p *Profile) Count() int { return p.count }

// withWorker returns a copy of the profile with the worker w added if by is 1, or removed if by is -1.
func (p *Profile) withWorker(w *Worker, by int) *Profile {
	n := *p
	n.count += by
	if w.IsServing() {
		n.Serving += by
	}
	return &n
}

// Worker returns a sample worker of the profile, which has no ID. It is used to check which tasks the workers of the
// profile can run.
func (p *Profile) Worker() *Worker {
	return &Worker{Tenant: p.Tenant, Actions: p.Actions, Labels: p.Labels, Slots: p.Slots}
}

// IdentityPrefix is the prefix of labels that identify a single worker and say nothing about the tasks that it can run.
// Workers of a profile can differ in these labels.
const IdentityPrefix = "limpet."

// Profile returns the key of the worker's profile, which is the group of workers with the same actions, labels and
// slots.
func (w *Worker) Profile() string { return string(w.profile) }

func profileOf(w *Worker) profileKey {
	h := fnv.New128a()
	_, _ = fmt.Fprintf(h, "%s\x00%q\x00", w.Tenant, w.Actions)
	for i := range w.Labels {
		if l := &w.Labels[i]; !strings.HasPrefix(l.Key, IdentityPrefix) {
			_, _ = fmt.Fprintf(h, "%q=%t%q%d\x00", l.Key, l.IsNumber, l.Text, l.Number)
		}
	}
	for i := range w.Slots {
		_, _ = fmt.Fprintf(h, "%q%d\x01", w.Slots[i].Type, w.Slots[i].Units)
	}
	return profileKey(fmt.Sprintf("%x", h.Sum(nil)))
}

func withoutIdentityLabels(labels []Label) []Label {
	var out []Label
	for i := range labels {
		if !strings.HasPrefix(labels[i].Key, IdentityPrefix) {
			out = append(out, labels[i])
		}
	}
	return out
}

func (s *State) joinProfile(w *Worker) {
	p, ok := tablesOf(s.View).profiles.Get(w.profile)
	if !ok {
		p = &Profile{Key: string(w.profile), Tenant: w.Tenant, Actions: w.Actions, Labels: withoutIdentityLabels(w.Labels), Slots: w.Slots}
		for _, a := range w.Actions {
			tablesOf(s.View).profilesByAction.Set(profileActionKey{w.Tenant, a, w.profile})
		}
	}
	joined := p.withWorker(w, 1)
	tablesOf(s.View).profiles.Set(w.profile, joined)
	if !ok || (p.Serving == 0 && joined.Serving > 0) {
		s.markServedCohorts(joined)
	}
}

func (s *State) leaveProfile(w *Worker) {
	p, ok := tablesOf(s.View).profiles.Get(w.profile)
	if !ok {
		return
	}
	if p.count > 1 {
		left := p.withWorker(w, -1)
		tablesOf(s.View).profiles.Set(w.profile, left)
		if p.Serving > 0 && left.Serving == 0 {
			s.markUnservedCohorts(left)
		}
		return
	}
	tablesOf(s.View).profiles.Delete(w.profile)
	for _, a := range w.Actions {
		tablesOf(s.View).profilesByAction.Delete(profileActionKey{w.Tenant, a, w.profile})
	}
	s.markUnservedCohorts(p)
}

// ServingWorkers iterates over the connected and active workers of a tenant, even if they have no free slot. The state
// must not change during the iteration.
func (v View) ServingWorkers(t TenantID) iter.Seq[*Worker] {
	return func(yield func(*Worker) bool) { v.eachServingWorker(t, yield) }
}

func (v View) eachServingWorker(t TenantID, yield func(*Worker) bool) {
	tablesOf(v).workersOfTenants.Ascend(tenantWorkerKey{tenant: t}, func(k tenantWorkerKey) bool {
		if k.tenant != t {
			return false
		}
		w := v.MustWorker(k.worker)
		return !w.IsServing() || yield(w)
	})
}

// unreliableWorkerLoad is added to the load of a worker that has lost its lease too often. So the scheduler chooses it
// only if no other worker can run a task, even if all others have a high load.
const unreliableWorkerLoad = 2 * FullLoad

// FullLoad is the load of a worker whose slots are all in use.
const FullLoad = 1000

// Load returns the share of the worker's slots in use, in thousandths. It adds unreliableWorkerLoad while the scheduler
// avoids the worker because of lost leases.
func (w *Worker) Load() int64 {
	if w.QuietUntil != 0 {
		return w.usedShare() + unreliableWorkerLoad
	}
	return w.usedShare()
}

func (w *Worker) usedShare() int64 {
	var used, total int64
	for j := range w.Slots {
		if w.Slots[j].Type == limpetv1.SharedSlotType { // these many slots would make a full worker look idle
			continue
		}
		used += int64(w.Used[j].Units)
		total += int64(w.Slots[j].Units)
	}
	if total == 0 {
		return FullLoad
	}
	return used * FullLoad / total
}
