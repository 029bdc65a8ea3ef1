package state

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// This file contains the sticky keys of runs, and key_binding.go their workers. fsm/key_binding.go explains the rules.

// KeyID identifies a sticky key. It consists of the tenant, the space and the key, with slashes between them.
type KeyID string

// NewKeyID returns the ID of a key. The space must not contain a slash.
func NewKeyID(t TenantID, space, key string) KeyID { return KeyID(string(t) + "/" + space + "/" + key) }

// Tenant returns the tenant of the key.
func (id KeyID) Tenant() TenantID {
	tenant, _, _ := strings.Cut(string(id), "/")
	return TenantID(tenant)
}

// Name returns the key with its space, as users write it: "chat/17".
func (id KeyID) Name() string {
	_, name, _ := strings.Cut(string(id), "/")
	return name
}

// Space returns the space of the key.
func (id KeyID) Space() string {
	space, _, _ := strings.Cut(id.Name(), "/")
	return space
}

// Key returns the key without its space.
func (id KeyID) Key() string {
	_, key, _ := strings.Cut(id.Name(), "/")
	return key
}

// Class returns the beginning of the ID that all keys of its tenant and its space share. It ends with a slash.
func (id KeyID) Class() KeyID { return id[:len(id)-len(id.Key())] }

// HasSpaceOf reports whether two keys belong to the same tenant and the same space.
func (id KeyID) HasSpaceOf(other KeyID) bool {
	return strings.HasPrefix(string(other), string(id.Class()))
}

// KeyRule says how the runs of a workflow get their sticky key, and how they use it.
type KeyRule struct {
	// Expression computes the key, which belongs to Space. Without an expression, only metadata gives a run a key.
	Expression, Space string
	Strategy          definition.Strategy
	// TTL is the idle time of keys on workers that don't set one, or 0 for the default.
	TTL time.Duration
}

// Fields implements codec.Object.
func (r *KeyRule) Fields(c *codec.Codec) {
	codec.Str(c, 1, &r.Expression)
	codec.Str(c, 2, &r.Space)
	codec.Num(c, 3, &r.Strategy)
	codec.Num(c, 4, &r.TTL)
}

// KeyRule returns the rule for new runs of a version of the workflow. A key in the code comes before the operator's.
func (w *Workflow) KeyRule(v *Version) KeyRule {
	rule := w.Key
	rule.Space, rule.Strategy = cmp.Or(rule.Space, w.Name), cmp.Or(rule.Strategy, v.Sticky, definition.StrategyHard)
	if v.KeyExpression != "" {
		rule.Expression, rule.Space = v.KeyExpression, v.KeySpace
	}
	if v.Stored { // only the key's own worker can commit
		rule.Strategy = definition.StrategyHard
	}
	return rule
}

// KeyStage is what an unfinished run has to do with its sticky key.
type KeyStage uint8

// The stages of a run.
const (
	// KeyDeferred means that the run must not start yet, for example because its key is closing. It has no pin.
	KeyDeferred KeyStage = iota + 1
	// KeyReady means that the run may start. If the key is bound, the run is pinned to its worker.
	KeyReady
	// KeyStaying means that the run stays with the present binding, because it has had a task assigned, or because
	// something may wait for it. So it need not have started.
	KeyStaying
	// KeyFreeing means that the run doesn't use the key, but frees its state.
	KeyFreeing
)

// RunKey is the sticky key of a run.
type RunKey struct {
	ID       KeyID
	Strategy definition.Strategy
	Stage    KeyStage
	// Release is true if the end of the run frees the key.
	Release bool
	TTL     time.Duration // see [KeyRule]
	// Timer is the name of the key's timer that has started the run, or empty.
	Timer string
	// User is the user in the ticket that has started the run, or empty.
	User string
	// Displaced is nil unless the run was waiting when its key had to make room for another one.
	Displaced *Displacement
	// Disk is nil unless the run is ready, and its key has a folder but no worker.
	Disk *DiskWait
}

// Displacement is the moment at which a busy key has left its worker to make room; see fsm/class_displace.go.
type Displacement struct {
	At Instant
	// After is the position of the newest run at that time. Until the key has a worker again, its runs wait behind that run.
	After Seq
}

// Fields implements codec.Object.
func (d *Displacement) Fields(c *codec.Codec) {
	codec.Num(c, 1, &d.At)
	codec.Num(c, 2, &d.After)
}

// Fields implements codec.Object.
func (k *RunKey) Fields(c *codec.Codec) {
	codec.Str(c, 1, &k.ID)
	codec.Num(c, 2, &k.Strategy)
	codec.Num(c, 3, &k.Stage)
	codec.Flag(c, 4, &k.Release)
	codec.Num(c, 5, &k.TTL)
	codec.Str(c, 6, &k.Timer)
	codec.Str(c, 7, &k.User)
	codec.Opt(c, 8, &k.Displaced)
	codec.Opt(c, 9, &k.Disk)
}

// UsesKey reports whether the run has a sticky key, and is not a free run.
func (r *Run) UsesKey() bool { return r.Sticky != nil && r.Sticky.Stage != KeyFreeing }

// IsTimerCall reports whether a timer of a stored key has started the run.
func (r *Run) IsTimerCall() bool { return r.Sticky != nil && r.Sticky.Timer != "" }

// FreesKey reports whether the run is the free run of a sticky key.
func (r *Run) FreesKey() bool { return r.Sticky != nil && r.Sticky.Stage == KeyFreeing }

// StrategyOf returns the sticky strategy of a run: that of its key, or else that of its workflow.
// A run that names its worker is HARD if its workflow has no strategy.
func (v View) StrategyOf(r *Run) definition.Strategy {
	if r.Sticky != nil {
		return r.Sticky.Strategy
	}
	if version, ok := v.Version(r.Version); ok && version.Sticky != definition.StrategyNone {
		return version.Sticky
	}
	if r.NamedWorker != "" {
		return definition.StrategyHard
	}
	return definition.StrategyNone
}

// KeyState tells a task whether its worker has the state of its sticky key.
type KeyState uint8

// The values of [limpetv1.MetadataPinState].
const (
	KeyCold KeyState = iota + 1
	KeyWarm
	KeyAway
)

// String returns "cold", "warm" or "away", or an empty string for a task without a key.
func (s KeyState) String() string { return [...]string{"", "cold", "warm", "away"}[s&3] }

// KeyOptions returns the options in the worker's label for a space of sticky keys. An invalid label, which only an older
// build can have accepted, has none.
func (w *Worker) KeyOptions(space string) definition.KeyOptions {
	return new(KeyOptionsCache).Of(w, space)
}

// KeyOptionsCache stores the options of the label that was parsed last. Each run of a key needs them three times, and
// most workers have the same label. The zero value is ready for use.
type KeyOptionsCache struct {
	text    string
	options definition.KeyOptions
}

// Of returns the same as [Worker.KeyOptions].
func (c *KeyOptionsCache) Of(w *Worker, space string) definition.KeyOptions {
	text := ""
	for i := range w.Labels {
		if name, ok := strings.CutPrefix(w.Labels[i].Key, limpetv1.StickyKeyPrefix); ok && name == space {
			text = w.Labels[i].Text
		}
	}
	if text != c.text {
		c.text = text
		c.options, _ = definition.ParseKeyOptions(text)
	}
	return c.options
}

// HasStateInMemory reports whether the worker has the option state=memory for any space of sticky keys.
func (w *Worker) HasStateInMemory() bool {
	return slices.ContainsFunc(w.Labels, func(l Label) bool {
		space, isForKeys := strings.CutPrefix(l.Key, limpetv1.StickyKeyPrefix)
		return isForKeys && w.KeyOptions(space).InMemory
	})
}

// freeWorkflows returns the names of the workflows that free the worker's sticky keys.
func (w *Worker) freeWorkflows() (names []string) {
	for i := range w.Labels {
		space, isForKeys := strings.CutPrefix(w.Labels[i].Key, limpetv1.StickyKeyPrefix)
		if !isForKeys {
			continue
		}
		if name := w.KeyOptions(space).Free; name != "" {
			names = append(names, name)
		}
	}
	return names
}

// freeWorkflowKeys returns the worker's entries in the index workersByFreeWorkflow.
func (w *Worker) freeWorkflowKeys() (keys []workerNameKey) {
	for _, name := range w.freeWorkflows() {
		if k := (workerNameKey{w.Tenant, naming.Fold(name), w.ID}); !slices.Contains(keys, k) {
			keys = append(keys, k)
		}
	}
	return keys
}

// FindWorkerFreeingWith searches the workers whose free workflow is flow, including lost workers. It returns the first
// worker that passes the test matches, or nil.
//
//go:noinline
func (v View) FindWorkerFreeingWith(flow *Workflow, matches func(*Worker) bool) *Worker {
	isFlow := func(name string) bool {
		named, ok := v.Workflow(flow.Tenant, name)
		return ok && named.ID == flow.ID
	}
	for at := (workerNameKey{tenant: flow.Tenant, name: naming.Fold(flow.Name)}); ; {
		k, ok := tablesOf(v).workersByFreeWorkflow.First(at)
		if !ok || k.tenant != at.tenant || k.name != at.name {
			return nil
		}
		if w := v.MustWorker(k.worker); matches(w) && slices.ContainsFunc(w.freeWorkflows(), isFlow) {
			return w
		}
		at.worker = k.worker + "\x00"
	}
}

// IsFreeWorkflow reports whether any worker frees sticky keys with a workflow.
func (v View) IsFreeWorkflow(flow *Workflow) bool {
	return v.FindWorkerFreeingWith(flow, func(*Worker) bool { return true }) != nil
}

// IsGuarded reports whether r is a free run that pauses and ordinary cancellations don't reach.
func (v View) IsGuarded(r *Run) bool { return r.FreesKey() && v.Has(feature.GuardedFreeRuns) }

// keyRunEntry orders unfinished runs by their key, by their stage, and then the oldest first.
type keyRunEntry struct {
	key   KeyID
	stage KeyStage
	seq   Seq
	run   RunID
}

// Group implements table.Member.
func (k keyRunEntry) Group() KeyID { return k.key }

func lessKeyRun(a, b keyRunEntry) bool {
	if order := strings.Compare(string(a.key), string(b.key)); order != 0 {
		return order < 0
	}
	if a.stage != b.stage {
		return a.stage < b.stage
	}
	return a.seq < b.seq
}

// keyRunEntryOf returns the index entry of a run. It is zero unless the run is unfinished and uses a key.
func keyRunEntryOf(r *Run) keyRunEntry {
	if r == nil || !r.UsesKey() || r.Status.Final() {
		return keyRunEntry{}
	}
	return keyRunEntry{r.Sticky.ID, r.Sticky.Stage, r.Seq, r.ID}
}

// reindexKeyRun updates the indexes after a run with a sticky key has changed. old is nil for a new run.
func (s *State) reindexKeyRun(old, r *Run) {
	from, to := keyRunEntryOf(old), keyRunEntryOf(r)
	if from == to {
		return
	}
	runs := &tablesOf(s.View).runsOfKeys
	switch {
	case from.run == "":
		was := s.HasStickyKey(to.key)
		runs.Set(to)
		if !was {
			s.recountStickyKey(to.key, false)
		}
	case to.run == "":
		runs.Delete(from)
		s.recountStickyKey(from.key, true)
	default:
		runs.Replace(from, to)
	}
}

// HasStickyKey reports whether a key is bound or has unfinished runs. Such keys count towards the limits.
func (v View) HasStickyKey(id KeyID) bool {
	_, isBound := v.Binding(id)
	return isBound || v.KeyHasRuns(id)
}

// CountStickyKeys returns the number of keys that are bound or have unfinished runs.
//
//go:noinline
func (v View) CountStickyKeys() int { return tablesOf(v).stickyKeys }

// recountStickyKey updates the totals after a change of a key. was is the earlier result of [View.HasStickyKey].
func (s *State) recountStickyKey(id KeyID, was bool) {
	if s.HasStickyKey(id) == was {
		return
	}
	by := 1
	if was {
		by = -1
	}
	tablesOf(s.View).stickyKeys += by
	s.addUsage(id.Tenant(), Usage{StickyKeys: by})
}

// KeyHasRuns reports whether an unfinished run uses a key.
//
//go:noinline
func (v View) KeyHasRuns(id KeyID) bool { return tablesOf(v).runsOfKeys.HasGroup(id) }

// OnlyKeyRun returns the unfinished run of a key. It returns nil if the key has none, or several.
//
//go:noinline
func (v View) OnlyKeyRun(id KeyID) *Run {
	only, ok := tablesOf(v).runsOfKeys.Only(id)
	if !ok {
		return nil
	}
	return v.MustRun(only.run)
}

// OldestKeyRun returns the oldest unfinished run of a key that has a stage, or nil.
//
//go:noinline
func (v View) OldestKeyRun(id KeyID, stage KeyStage) *Run {
	first, ok := tablesOf(v).runsOfKeys.First(keyRunEntry{key: id, stage: stage})
	if !ok || first.stage != stage {
		return nil
	}
	return v.MustRun(first.run)
}

// OldestOrdinaryRun is like [View.OldestKeyRun], but skips shared calls.
func (v View) OldestOrdinaryRun(id KeyID, stage KeyStage) *Run {
	for r := range v.KeyRuns(id, stage) {
		if !v.IsSharedCall(r) {
			return r
		}
	}
	return nil
}

// KeyStages returns the stages of a key's unfinished runs, in the order in which the runs start.
func KeyStages() [3]KeyStage { return [...]KeyStage{KeyStaying, KeyReady, KeyDeferred} }

// CountUnfinishedKeyRuns returns the number of a key's runs that run or wait.
func (v View) CountUnfinishedKeyRuns(id KeyID) (n int) {
	for _, stage := range KeyStages() {
		n += v.CountKeyRuns(id, stage)
	}
	return n
}

// CountKeyRuns returns the number of unfinished runs of a key that have a stage.
//
//go:noinline
func (v View) CountKeyRuns(id KeyID, stage KeyStage) int {
	if v.OldestKeyRun(id, stage) == nil {
		return 0
	}
	return tablesOf(v).runsOfKeys.CountBetween(keyRunEntry{key: id, stage: stage}, keyRunEntry{key: id, stage: stage + 1})
}

// KeyRuns iterates over the unfinished runs of a key that have a stage, the oldest first. The state must not change
// during the iteration.
func (v View) KeyRuns(id KeyID, stage KeyStage) iter.Seq[*Run] {
	return func(yield func(*Run) bool) { v.eachKeyRun(id, stage, 0, yield) }
}

// NextKeyRun returns the oldest unfinished run of a key whose Seq is higher than after, in any stage, or nil.
func (v View) NextKeyRun(id KeyID, after Seq) (next *Run) {
	for _, stage := range KeyStages() {
		v.eachKeyRun(id, stage, after+1, func(r *Run) bool {
			if next == nil || r.Seq < next.Seq {
				next = r
			}
			return false
		})
	}
	return next
}

func (v View) eachKeyRun(id KeyID, stage KeyStage, from Seq, yield func(*Run) bool) {
	tablesOf(v).runsOfKeys.Ascend(keyRunEntry{key: id, stage: stage, seq: from}, func(k keyRunEntry) bool {
		return k.stage == stage && yield(v.MustRun(k.run))
	})
}

// KeysWithRuns iterates over the keys of a tenant that have unfinished runs, in the order of their names. It begins at
// the first name that is not less than from. The state must not change during the iteration.
func (v View) KeysWithRuns(t TenantID, from string) iter.Seq[KeyID] {
	return func(yield func(KeyID) bool) { v.eachKeyWithRuns(t, from, yield) }
}

func (v View) eachKeyWithRuns(t TenantID, from string, yield func(KeyID) bool) {
	tablesOf(v).runsOfKeys.AscendGroups(KeyID(string(t)+"/"+from), func(id KeyID) bool { return id.Tenant() == t && yield(id) })
}
