package state

import (
	"cmp"
	"slices"
	"strings"
)

// This file contains the queues of task runs without a pin. Task runs with the same requirements for a worker form a
// cohort, and each cohort has a queue. A cohort is served if a connected worker may be able to run its task runs. The
// scheduler visits only served cohorts, so runs that wait for an absent worker don't slow down other runs.

// maxComparedProfiles limits how many groups of equal workers are compared with the labels that a cohort requires. If
// more groups have registered an action, all its cohorts count as served. Without the limit, workers and runs with many
// different labels could make a single command very slow.
const maxComparedProfiles = 32

// actionCohortKey orders cohorts by the action of their task runs.
type actionCohortKey struct {
	tenant         TenantID
	action, cohort string
}

func lessActionCohort(a, b actionCohortKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.action, b.action), cmp.Compare(a.cohort, b.cohort)) < 0
}

func (v View) actionCohortKeyOf(t *TaskRun, cohort string) actionCohortKey {
	return actionCohortKey{t.Tenant, v.Task(t).Action, cohort}
}

func (v View) firstOfCohort(cohort string) (cohortQueueKey, bool) {
	k, ok := tablesOf(v).waiting.First(cohortQueueKey{cohort: cohort, queuePosition: queuePosition{priority: frontPriority}})
	return k, ok && k.cohort == cohort
}

func (s *State) addToCohort(t *TaskRun) {
	k := s.cohortQueueKeyOf(t)
	head, exists := s.firstOfCohort(k.cohort)
	tablesOf(s.View).waiting.Set(k)
	switch {
	case exists && head.before(k.queuePosition):
	case exists:
		s.replaceHead(head, k)
	case s.IsServed(t):
		tablesOf(s.View).servedHeads.Set(k)
	default:
		tablesOf(s.View).unservedHeads.Set(k)
		tablesOf(s.View).unservedCohorts.Set(s.actionCohortKeyOf(t, k.cohort))
	}
}

func (s *State) removeFromCohort(t *TaskRun) {
	k := s.cohortQueueKeyOf(t)
	if _, was := tablesOf(s.View).waiting.Delete(k); !was {
		return
	}
	head, exists := s.firstOfCohort(k.cohort)
	switch {
	case exists && head.before(k.queuePosition):
	case exists:
		s.replaceHead(k, head)
	default:
		if _, served := tablesOf(s.View).servedHeads.Delete(k); !served {
			tablesOf(s.View).unservedHeads.Delete(k)
			tablesOf(s.View).unservedCohorts.Delete(s.actionCohortKeyOf(t, k.cohort))
		}
	}
}

// replaceHead makes next the first task run of its cohort, instead of old.
func (s *State) replaceHead(old, next cohortQueueKey) {
	heads := &tablesOf(s.View).servedHeads
	if _, isUnserved := tablesOf(s.View).unservedHeads.Get(old); isUnserved { // this index is usually empty
		heads = &tablesOf(s.View).unservedHeads
	}
	// Adding comes first, because an index that becomes empty frees its memory. Task runs of the same run are equal as
	// heads, so next may have replaced old already.
	if _, replaced := heads.Set(next); !replaced {
		heads.Delete(old)
	}
}

// eachHead visits the first task run of each cohort in the scheduler's order, until visit returns false.
func (v View) eachHead(visit func(QueueHead) bool) {
	head, ok := v.NextCohort(QueueHead{})
	for ok && visit(head) {
		head, ok = v.NextCohort(head)
	}
}

// IsServed reports whether a connected and active worker may have the action and the labels that a task run requires.
// It ignores slots, and labels that identify a single worker.
func (v View) IsServed(t *TaskRun) (served bool) {
	wishes, compared := v.Wishes(t), 0
	v.eachProfile(t.Tenant, v.Task(t).Action, func(p *Profile) bool {
		compared++
		served = compared > maxComparedProfiles || (p.Serving > 0 && p.meets(wishes))
		return !served
	})
	return served
}

// meets reports whether the workers of the profile have all required labels, apart from those that identify a worker.
func (p *Profile) meets(wishes []LabelWish) bool {
	return UnmetRequirement(wishes, p.Labels, true) == nil
}

// UnmetRequirement returns the first required wish that labels don't meet, or nil. ofGroup means that the labels belong
// to a group of equal workers. A group lacks the labels that identify a single worker, so wishes for them are ignored.
func UnmetRequirement(wishes []LabelWish, labels []Label, ofGroup bool) *LabelWish {
	for i := range wishes {
		if w := &wishes[i]; w.Required && (!ofGroup || !strings.HasPrefix(w.Label.Key, IdentityPrefix)) && !w.IsMetBy(labels) {
			return w
		}
	}
	return nil
}

// hasManyProfiles reports whether all cohorts of an action count as served, because more than maxComparedProfiles
// groups of equal workers have registered the action.
func (v View) hasManyProfiles(t TenantID, action string) bool {
	n := 0
	v.eachProfile(t, action, func(*Profile) bool {
		n++
		return n <= maxComparedProfiles
	})
	return n > maxComparedProfiles
}

// markServedCohorts is called when the profile p is new, or when its first worker has begun to accept tasks. It marks
// the cohorts that are served from now on.
func (s *State) markServedCohorts(p *Profile) {
	if tablesOf(s.View).unservedCohorts.Len() == 0 {
		return
	}
	for _, action := range p.Actions {
		var found []actionCohortKey
		all := s.hasManyProfiles(p.Tenant, action)
		if !all && p.Serving == 0 {
			continue
		}
		tablesOf(s.View).unservedCohorts.Ascend(actionCohortKey{tenant: p.Tenant, action: action}, func(k actionCohortKey) bool {
			if k.tenant != p.Tenant || k.action != action {
				return false
			}
			head, _ := s.firstOfCohort(k.cohort)
			if t, _ := s.TaskRun(head.task); all || p.meets(s.Wishes(t)) {
				found = append(found, k)
			}
			return true
		})
		for _, k := range found {
			head, _ := s.firstOfCohort(k.cohort)
			tablesOf(s.View).unservedCohorts.Delete(k)
			tablesOf(s.View).unservedHeads.Delete(head)
			tablesOf(s.View).servedHeads.Set(head)
		}
	}
}

// markUnservedCohorts is called when the profile p was deleted, or when its last worker has stopped accepting tasks. It
// marks the cohorts that no other profile serves.
func (s *State) markUnservedCohorts(p *Profile) {
	if tablesOf(s.View).servedHeads.Len() == 0 {
		return
	}
	actions := slices.DeleteFunc(slices.Clone(p.Actions), func(a string) bool { return s.hasManyProfiles(p.Tenant, a) })
	if len(actions) == 0 {
		return
	}
	for _, head := range tablesOf(s.View).servedHeads.Items() {
		t, _ := s.TaskRun(head.task)
		if t.Tenant != p.Tenant {
			continue
		}
		if _, affected := slices.BinarySearch(actions, s.Task(t).Action); affected && !s.IsServed(t) {
			tablesOf(s.View).servedHeads.Delete(head)
			tablesOf(s.View).unservedHeads.Set(head)
			tablesOf(s.View).unservedCohorts.Set(s.actionCohortKeyOf(t, head.cohort))
		}
	}
}

// checkCohorts checks the indexes of served and unserved cohorts.
func (c *checker) checkCohorts() {
	s, served, unserved, cohort := c.v, 0, 0, ""
	tablesOf(s).waiting.Scan(func(k cohortQueueKey) bool {
		isHead := k.cohort != cohort
		cohort = k.cohort
		switch t, ok := s.TaskRun(k.task); {
		case !isHead || !ok: // checkTaskRuns reports a missing task run
		case s.IsServed(t):
			served++
			checkTaskIndexed(c, t, "servedHeads", tablesOf(s).servedHeads, k)
		default:
			unserved++
			checkTaskIndexed(c, t, "unservedHeads", tablesOf(s).unservedHeads, k)
			checkTaskIndexed(c, t, "unservedCohorts", tablesOf(s).unservedCohorts, s.actionCohortKeyOf(t, k.cohort))
		}
		return true
	})
	if t := tablesOf(s); served != t.servedHeads.Len() || unserved != t.unservedCohorts.Len() || unserved != t.unservedHeads.Len() {
		c.addProblem("indexes: served cohorts %d/%d, cohorts without a worker %d/%d, their heads %d/%d (true/indexed)",
			served, t.servedHeads.Len(), unserved, t.unservedCohorts.Len(), unserved, t.unservedHeads.Len())
	}
}
