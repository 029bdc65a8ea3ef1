package state

import (
	"cmp"
	"slices"
	"strings"
)

// This file contains the queues of task runs without a pin. Task runs with the same requirements for a worker form a
// class, and each class has a queue. A class is served if a connected worker may be able to run its task runs. The
// scheduler visits only served classes, so runs that wait for an absent worker don't slow down other runs.

// maxComparedProfiles limits how many groups of equal workers are compared with the labels that a class requires. If
// more groups have registered an action, all its classes count as served. Without the limit, workers and runs with many
// different labels could make a single command very slow.
const maxComparedProfiles = 32

// actionClassKey orders classes by the action of their task runs.
type actionClassKey struct {
	tenant        TenantID
	action, class string
}

func lessActionClass(a, b actionClassKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.action, b.action), cmp.Compare(a.class, b.class)) < 0
}

func (v View) actionClassKeyOf(t *TaskRun, class string) actionClassKey {
	return actionClassKey{t.Tenant, v.Task(t).Action, class}
}

func (v View) firstOfClass(class string) (classQueueKey, bool) {
	k, ok := tablesOf(v).waiting.First(classQueueKey{class: class, queuePosition: queuePosition{priority: frontPriority}})
	return k, ok && k.class == class
}

func (s *State) addToClass(t *TaskRun) {
	k := s.classQueueKeyOf(t)
	head, exists := s.firstOfClass(k.class)
	tablesOf(s.View).waiting.Set(k)
	switch {
	case exists && head.before(k.queuePosition):
	case exists:
		s.replaceHead(head, k)
	case s.IsServed(t):
		tablesOf(s.View).servedHeads.Set(k)
	default:
		tablesOf(s.View).unservedHeads.Set(k)
		tablesOf(s.View).unservedClasses.Set(s.actionClassKeyOf(t, k.class))
	}
}

func (s *State) removeFromClass(t *TaskRun) {
	k := s.classQueueKeyOf(t)
	if _, was := tablesOf(s.View).waiting.Delete(k); !was {
		return
	}
	head, exists := s.firstOfClass(k.class)
	switch {
	case exists && head.before(k.queuePosition):
	case exists:
		s.replaceHead(k, head)
	default:
		if _, served := tablesOf(s.View).servedHeads.Delete(k); !served {
			tablesOf(s.View).unservedHeads.Delete(k)
			tablesOf(s.View).unservedClasses.Delete(s.actionClassKeyOf(t, k.class))
		}
	}
}

// replaceHead makes next the first task run of its class, instead of old.
func (s *State) replaceHead(old, next classQueueKey) {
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

// eachHead visits the first task run of each class in the scheduler's order, until visit returns false.
func (v View) eachHead(visit func(QueueHead) bool) {
	head, ok := v.NextClass(QueueHead{})
	for ok && visit(head) {
		head, ok = v.NextClass(head)
	}
}

// IsServed reports whether a connected and active worker may have the action and the labels that a task run requires.
// It ignores slots, and labels that identify a single worker.
func (v View) IsServed(t *TaskRun) (served bool) {
	wishes, compared := v.Wishes(t), 0
	v.eachProfile(t.Tenant, v.Task(t).Action, func(p *Profile) bool {
		compared++
		served = compared > maxComparedProfiles || p.Serving > 0 && p.meets(wishes)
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
		if w := &wishes[i]; w.Required && (!ofGroup || !strings.HasPrefix(w.Label.Key, IdentityPrefix)) && !w.Holds(labels) {
			return w
		}
	}
	return nil
}

// hasManyProfiles reports whether all classes of an action count as served, because more than maxComparedProfiles
// groups of equal workers have registered the action.
func (v View) hasManyProfiles(t TenantID, action string) bool {
	n := 0
	v.eachProfile(t, action, func(*Profile) bool {
		n++
		return n <= maxComparedProfiles
	})
	return n > maxComparedProfiles
}

// markServedClasses is called when the profile p is new, or when its first worker has begun to accept tasks. It marks
// the classes that are served from now on.
func (s *State) markServedClasses(p *Profile) {
	if tablesOf(s.View).unservedClasses.Len() == 0 {
		return
	}
	for _, action := range p.Actions {
		var found []actionClassKey
		all := s.hasManyProfiles(p.Tenant, action)
		if !all && p.Serving == 0 {
			continue
		}
		tablesOf(s.View).unservedClasses.Ascend(actionClassKey{tenant: p.Tenant, action: action}, func(k actionClassKey) bool {
			if k.tenant != p.Tenant || k.action != action {
				return false
			}
			head, _ := s.firstOfClass(k.class)
			if t, _ := s.TaskRun(head.task); all || p.meets(s.Wishes(t)) {
				found = append(found, k)
			}
			return true
		})
		for _, k := range found {
			head, _ := s.firstOfClass(k.class)
			tablesOf(s.View).unservedClasses.Delete(k)
			tablesOf(s.View).unservedHeads.Delete(head)
			tablesOf(s.View).servedHeads.Set(head)
		}
	}
}

// markUnservedClasses is called when the profile p was deleted, or when its last worker has stopped accepting tasks. It
// marks the classes that no other profile serves.
func (s *State) markUnservedClasses(p *Profile) {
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
			tablesOf(s.View).unservedClasses.Set(s.actionClassKeyOf(t, head.class))
		}
	}
}

// checkClasses checks the indexes of served and unserved classes.
func (c *checker) checkClasses() {
	s, served, unserved, class := c.v, 0, 0, ""
	tablesOf(s).waiting.Scan(func(k classQueueKey) bool {
		isHead := k.class != class
		class = k.class
		switch t, ok := s.TaskRun(k.task); {
		case !isHead || !ok: // checkTaskRuns reports a missing task run
		case s.IsServed(t):
			served++
			checkTaskIndexed(c, t, "servedHeads", tablesOf(s).servedHeads, k)
		default:
			unserved++
			checkTaskIndexed(c, t, "unservedHeads", tablesOf(s).unservedHeads, k)
			checkTaskIndexed(c, t, "unservedClasses", tablesOf(s).unservedClasses, s.actionClassKeyOf(t, k.class))
		}
		return true
	})
	if t := tablesOf(s); served != t.servedHeads.Len() || unserved != t.unservedClasses.Len() || unserved != t.unservedHeads.Len() {
		c.addProblem("indexes: served classes %d/%d, classes without a worker %d/%d, their heads %d/%d (true/indexed)",
			served, t.servedHeads.Len(), unserved, t.unservedClasses.Len(), unserved, t.unservedHeads.Len())
	}
}
