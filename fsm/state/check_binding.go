package state

import "github.com/limpet-dev/limpet/fsm/definition"

// checkKeyHolder checks the worker that holds a task run with a sticky key: invariants I28 and I30.
func (v View) checkKeyHolder(t *TaskRun, say func(invariant, format string, args ...any)) {
	r, ok := v.Run(t.Run)
	if !ok || r.Sticky == nil || r.Sticky.Strategy != definition.StrategyHard {
		return
	}
	switch b, isBound := v.Binding(r.Sticky.ID); {
	case !isBound || b.Worker != t.Worker:
		say("I28", "task run %s is held by worker %s, which doesn't have its key", t.ID, t.Worker)
	case r.UsesKey() && b.FreeRun != "":
		say("I30", "task run %s is held by worker %s, while run %s frees its key", t.ID, t.Worker, b.FreeRun)
	}
}

// checkBindings checks the bindings and the runs with sticky keys, and adds their keys to the usage of tenants.
func (c *checker) checkBindings(used map[TenantID]Usage) {
	s, keys, counts := tablesOf(c.v), map[KeyID]bool{}, map[string]int{} // the maps are never iterated
	countKey := func(id KeyID) {
		if !keys[id] {
			keys[id], used[id.Tenant()] = true, used[id.Tenant()].plus(Usage{StickyKeys: 1})
		}
	}
	s.bindings.Scan(func(id KeyID, b *Binding) bool {
		countKey(id)
		counts[workerCountPrefix(b.Worker)+id.Space()]++
		counts[tenantCountPrefix(id.Tenant())+id.Space()]++
		c.checkBinding(b)
		return true
	})
	s.bindingCounts.Scan(func(key string, n int) bool {
		if counts[key] != n {
			c.addProblem("indexes: bindings of %q %d/%d (true/indexed)", key, counts[key], n)
		}
		return true
	})
	runs := 0
	s.runs().Scan(func(_ RunID, r *Run) bool {
		if k := keyRunEntryOf(r); k.run != "" {
			runs++
			countKey(k.key)
			c.checkKeyRun(r, k)
		}
		return true
	})
	if runs != s.runsOfKeys.Len() || len(keys) != s.stickyKeys || len(counts) != s.bindingCounts.Len() || s.bindings.Len() != s.bindingsOfWorkers.Len() {
		c.addProblem("indexes: runs with keys %d/%d, sticky keys %d/%d, counts of bindings %d/%d, bindings of workers %d/%d (true/indexed)",
			runs, s.runsOfKeys.Len(), len(keys), s.stickyKeys, len(counts), s.bindingCounts.Len(), s.bindings.Len(), s.bindingsOfWorkers.Len())
	}
}

func (c *checker) checkBinding(b *Binding) {
	s := tablesOf(c.v)
	if stored, _ := s.bindingsOfWorkers.Get(bindingEntryOf(b)); stored.binding != b {
		c.addProblem("indexes: key %q is not in \"bindingsOfWorkers\"", b.ID)
	}
	if b.WakeAt != 0 {
		c.timers++
		if _, ok := s.timers.Get(Timer{BindingTimer, b.WakeAt, string(b.ID)}); !ok {
			c.addProblem("indexes: key %q is not in \"timers\"", b.ID)
		}
	}
	free, hasFreeRun := c.v.Run(b.FreeRun)
	switch {
	case b.Phase == BindingIdle && (b.WakeAt == 0 || c.v.KeyHasRuns(b.ID)), b.Phase == BindingBusy && !c.v.KeyHasRuns(b.ID),
		b.Phase == BindingFinishing && c.v.OldestKeyRun(b.ID, KeyStaying) == nil,
		b.Phase == BindingFreeing && (!hasFreeRun || free.Status.Final()):
		c.addProblem("I7: key %q is in phase %d, and waits for nothing", b.ID, b.Phase)
	}
}

func (c *checker) checkKeyRun(r *Run, k keyRunEntry) {
	if stored, _ := tablesOf(c.v).runsOfKeys.Get(k); stored != k {
		c.addProblem("indexes: run %s is not in \"runsOfKeys\"", r.ID)
	}
	if c.v.HasImpliedClaim(r) && c.v.OnlyKeyRun(k.key) == nil {
		c.addProblem("I15: run %s has no claim, although its key has other runs", r.ID)
	}
	var want, got WorkerID
	b, isBound := c.v.Binding(k.key)
	if isBound && k.stage != KeyDeferred {
		want = b.Worker
	}
	if p, ok := c.v.Pin(r.ID); ok {
		got = p.Worker
	}
	staysWithoutBinding := !isBound && k.stage == KeyStaying
	isReadyWhileClosing := isBound && b.End != 0 && k.stage == KeyReady
	if got != want || staysWithoutBinding || isReadyWhileClosing {
		c.addBreach("I28", "run %s in stage %d is pinned to %q, but its key is bound to %q", r.ID, k.stage, got, want)
	}
	if !isBound && k.stage == KeyDeferred && c.v.OldestKeyRun(k.key, KeyReady) == nil {
		c.addBreach("I7", "run %s is deferred, although its key is free", r.ID)
	}
	for _, id := range r.Tasks {
		if t, ok := c.v.TaskRun(id); ok && t.WaitsForKey != (t.Status == Queued && !t.Paused && k.stage == KeyDeferred) {
			c.addBreach("I7", "task run %s waits for its key: %t, but its run is in stage %d", id, t.WaitsForKey, k.stage)
		}
	}
}
