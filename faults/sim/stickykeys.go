package sim

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains what simulated users do with sticky keys. bindings.go observes the results.

const (
	// keySpace is the space of all sticky keys. keyCount is the number of its keys, which is more than most clusters have
	// room for.
	keySpace = "chat"
	keyCount = 7
	// stickyKeyExpression returns the sticky key of a run.
	stickyKeyExpression = "additional_metadata.chat"
	// keyedEvent is the key of the events that start runs of two workflows with the same sticky key.
	keyedEvent = "chat-message"
	// keyTTL is the idle time that the operator sets for the keys of operatorKeyFlow.
	keyTTL = 2 * time.Second
	// shareOfPlansWithKeys is the share of scenarios that use sticky keys.
	shareOfPlansWithKeys = 0.3
)

// Names of workflows for sticky keys.
const (
	oneAtATimeFlow  = "key-one"
	operatorKeyFlow = "key-by-operator"
	unlimitedFlow   = "key-unlimited"
	keyRelayFlow    = "key-relay"
	keyDurableFlow  = "key-durable"
	forgetFlow      = "forget"
	// newestKeyedAction is an action that old versions of the worker program can't execute, so its key must move.
	newestKeyedAction = "key-newest:only"
)

// keyedWorkflows returns the workflows whose runs always have a sticky key. They are registered by the operation
// UseStickyKeys, because older builds refuse their runs.
func keyedWorkflows() []workflow {
	line := []task{{name: "a"}, {name: "b", parents: []string{"a"}, retries: 1, failureRate: 0.2}}
	oneAtATime := func() []*limpetv1.Concurrency {
		l := newLimit(1, definition.GroupRoundRobin)
		l.Name, l.TenantScoped, l.Expression = limpetv1.StickyKeyPrefix+keySpace, true, stickyKeyExpression
		return []*limpetv1.Concurrency{l}
	}
	return []workflow{
		{name: oneAtATimeFlow, declaresKey: true, limits: oneAtATime(), tasks: singleTask(0.2), event: keyedEvent},
		{name: "key-line", declaresKey: true, limits: oneAtATime(), sticky: hard, tasks: line},
		{name: "key-parent", declaresKey: true, limits: oneAtATime(), tasks: line, child: oneAtATimeFlow},
		{name: keyRelayFlow, declaresKey: true, limits: oneAtATime(), tasks: line[:1], child: oneAtATimeFlow},
		{name: "key-soft", declaresKey: true, sticky: soft, tasks: line},
		{name: unlimitedFlow, declaresKey: true, tasks: singleTask(0.1)},
		{name: keyDurableFlow, declaresKey: true, limits: oneAtATime(), tasks: []task{{name: "only", retries: 2, failureRate: 0.1, durable: true}}},
		{name: "key-durable-soft", declaresKey: true, sticky: soft, tasks: []task{{name: "only", retries: 2, failureRate: 0.1, durable: true}}},
		{name: "key-newest", declaresKey: true, tasks: singleTask(0), scheduleTimeout: 6 * time.Second},
		{name: operatorKeyFlow, tasks: singleTask(0.1), event: keyedEvent},
	}
}

// keyOptions contains a worker's options for the keys of keySpace. Zero values are left out of its label.
type keyOptions struct {
	max       int
	idle, age time.Duration
	free      string
}

// String returns the text of the label.
func (o keyOptions) String() (text string) {
	add := func(isSet bool, name string, value any) {
		if isSet {
			text += fmt.Sprintf(" %s=%v", name, value)
		}
	}
	add(o.max != 0, "max", o.max)
	add(o.idle != 0, "idle", o.idle)
	add(o.age != 0, "age", o.age)
	add(o.free != "", "free", o.free)
	return text[min(1, len(text)):]
}

// labels returns all labels with which the worker registers, sorted by key.
func (w WorkerPlan) labels() []*limpetv1.Label {
	list := labels(w.Zone, w.Size)
	if w.Keys == "" {
		return list
	}
	return slices.Insert(list, 0, &limpetv1.Label{Key: limpetv1.StickyKeyPrefix + keySpace, Text: w.Keys})
}

// addStickyKeys gives the workers options for sticky keys, and makes a part of the scenarios use such keys. It uses
// separate random numbers, so that the rest of the plan doesn't depend on it.
func (d randomizer) addStickyKeys(p *Plan) {
	hasLittleRoom := d.chance(0.7)
	for i := range p.Workers {
		o := keyOptions{free: []string{"", cleanupFlow, forgetFlow, forgetFlow}[d.IntN(4)]}
		if hasLittleRoom || d.chance(0.5) {
			o.max = 1 + d.IntN(3)/2
		}
		if d.chance(0.5) {
			o.idle = d.randomDuration(time.Second, 6*time.Second)
		}
		if d.chance(0.25) {
			o.age = d.randomDuration(2*time.Second, 8*time.Second)
		}
		p.Workers[i].Keys = o.String()
	}
	if !d.chance(shareOfPlansWithKeys) {
		return
	}
	at := d.randomDuration(0, p.Length/4)
	p.Steps = append(p.Steps, Step{At: at, For: p.Length - at - time.Second, Operation: UseStickyKeys})
	if d.chance(0.5) { // a quick restart, after which a worker with an identity still has its keys
		p.Steps = append(p.Steps, Step{
			At: d.randomDuration(p.Length/2, p.Length-2*time.Second), For: d.randomDuration(0, time.Second), Operation: WorkerCrash, Targets: []string{d.randomWorker(p)},
		})
	}
	for range d.IntN(3) {
		kind := limpetv1.DrainKeys(d.IntN(len(limpetv1.DrainKeys_name)))
		s := Step{At: d.randomDuration(at, p.Length-2*time.Second), Operation: Drain, Targets: []string{d.randomWorker(p), kind.String()}}
		s.For, s.Amount = d.randomDuration(time.Second, 7*time.Second), d.randomDuration(time.Second, 6*time.Second)
		p.Steps = append(p.Steps, s)
	}
}

// stickyKey returns the nth key of keySpace. All keys need escaping in JSON.
func stickyKey(n int) string { return fmt.Sprintf(`"%d"/x`, n%keyCount) }

// randomStickyKey returns a key of keySpace. Some keys are much more popular than others.
func (w *world) randomStickyKey() string {
	return stickyKey(w.randomIndex(1 + w.randomIndex(keyCount+2)))
}

// useStickyKeys starts runs with sticky keys in all possible ways for the given time. It also replays some of these runs,
// releases some keys, and saves backups.
func (w *world) useStickyKeys(host string, length time.Duration) {
	end := time.Now().Add(length)
	for !w.registerKeyedWorkflows(host) {
		if time.Now().After(end) || sleep(w.ctx, 2*time.Second) != nil {
			return
		}
	}
	if stay := min(time.Until(end), 8*time.Second); stay > 0 && w.chance(0.4) {
		spec := w.keyedRunSpec(w.randomStickyKey())
		w.background.Go(func() { w.useSchedules(host, spec.GetWorkflow(), spec.GetMetadata(), stay) })
	}
	for n := 1; time.Now().Before(end); n++ {
		w.background.Go(func() { w.startRunsWithKey(host, w.randomStickyKey()) })
		switch {
		case n%6 == 0:
			w.background.Go(func() { w.releaseStickyKey(host, w.keyToRelease()) })
		case n%6 == 3:
			w.background.Go(func() { w.replayRunWithKey(host) })
		case n == 8:
			w.background.Go(func() { w.saveAndCheckBackup(host) })
		}
		if sleep(w.ctx, w.drawDurationBetween(0, 2*time.Second)) != nil {
			return
		}
	}
}

// startRunsWithKey starts one or two runs with a sticky key, by an event or by triggers. Two runs race for the first binding.
func (w *world) startRunsWithKey(host, key string) {
	switch n := w.randomIndex(20); {
	case n < 2:
		w.clients.pushEventWithMetadata(w.ctx, host, keyedEvent, w.keyMetadata(key, false))
	case n < 3:
		w.clients.pushEventWithMetadata(w.ctx, host, filteredEvent, w.keyMetadata(key, true))
	case n < 5:
		w.useDurableTasks(host, []*limpetv1.RunSpec{{Workflow: keyDurableFlow, Metadata: w.keyMetadata(key, false), OnLost: w.randomOnLost()}})
	case n < 9:
		w.background.Go(func() { w.triggerWithKey(host, key) })
		fallthrough
	default:
		w.triggerWithKey(host, key)
	}
}

// replayRunWithKey replays a run that uses a sticky key, or tries to replay a free run. Most of these runs have ended, and
// many of their keys have moved since.
func (w *world) replayRunWithKey(host string) {
	runs := slices.DeleteFunc(slices.Collect(w.observer.latest().view.Runs(false)), func(r *state.Run) bool { return r.Sticky == nil })
	if len(runs) > 0 {
		w.clients.replayRun(w.ctx, host, string(runs[w.randomIndex(len(runs))].ID))
	}
}

// registerWorkflows registers workflows, and reports whether all calls have succeeded.
func (w *world) registerWorkflows(host string, list []workflow) bool {
	for _, f := range list {
		put, err := w.putWorkflow(f)
		if err != nil {
			w.fail("%v", err)
			return false
		}
		if _, ok := w.proposeForOperator(host, history.OpRegisterWorkflow, put); !ok {
			return false
		}
	}
	return true
}

// registerKeyedWorkflows registers keyedWorkflows and their settings, and reports whether all calls have succeeded.
func (w *world) registerKeyedWorkflows(host string) bool {
	if !w.registerWorkflows(host, keyedWorkflows()) {
		return false
	}
	_, ok := w.proposeForOperator(host, history.OpSetWorkflow, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
		TenantId: tenant, Workflow: operatorKeyFlow, Actor: "sim",
		StickyKey: &limpetv1.StickyKeySettings{Expression: new(stickyKeyExpression), Space: new(keySpace), Ttl: new(int64(keyTTL))},
	}}})
	return ok
}

// boundKeys returns the bindings of keySpace.
func boundKeys(v state.View) []*state.Binding {
	return slices.DeleteFunc(slices.Collect(v.Bindings(tenant, "")), func(b *state.Binding) bool { return b.ID.Space() != keySpace })
}

// keyToRelease returns a random key. In most cases, a worker has it.
func (w *world) keyToRelease() string {
	if bound := boundKeys(w.observer.latest().view); len(bound) > 0 && w.chance(0.8) {
		return bound[w.randomIndex(len(bound))].ID.Key()
	}
	return w.randomStickyKey()
}

func (w *world) releaseStickyKey(host, key string) {
	w.proposeForOperator(host, history.OpReleaseStickyKey, &limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{
		TenantId: tenant, Space: keySpace, Key: key, Reason: "a drill", Actor: "sim",
	}}})
}

func (w *world) triggerWithKey(host, key string) {
	if run, ok := w.clients.trigger(w.ctx, host, w.keyedRunSpec(key)); ok && w.chance(0.3) {
		w.clients.subscribe(host, run)
	}
}

// keyedRunSpec returns a random run with a sticky key. Most runs get it from their workflow, and the others from metadata.
func (w *world) keyedRunSpec(key string) *limpetv1.RunSpec {
	list, namesKey := keyedWorkflows(), w.chance(0.15)
	spec := &limpetv1.RunSpec{Workflow: list[w.randomIndex(len(list))].name, Metadata: w.keyMetadata(key, namesKey), OnLost: w.randomOnLost()}
	if others := []string{"plain", "soft-wide", "hard-wide", "upgraded"}; namesKey {
		spec.Workflow = others[w.randomIndex(len(others))]
	}
	return spec
}

// keyMetadata returns the metadata of a run with a sticky key. namesKey must be true if the workflow has no expression for
// the key. Some runs release their key.
func (w *world) keyMetadata(key string, namesKey bool) []byte {
	metadata := map[string]string{keySpace: key}
	if namesKey {
		metadata[limpetv1.MetadataKey] = keySpace + "/" + key
	}
	if w.chance(0.08) {
		metadata[limpetv1.MetadataRelease] = "true"
	}
	return w.encodeMetadata(metadata)
}

// randomOnLost returns the on_lost setting for a run with a sticky key. Most runs have none of their own.
func (w *world) randomOnLost() limpetv1.OnLost {
	if w.chance(0.4) {
		return limpetv1.OnLost(1 + w.randomIndex(len(definition.OnLostNames())))
	}
	return 0
}

func (w *world) encodeMetadata(metadata map[string]string) []byte {
	encoded, err := json.Marshal(metadata)
	if err != nil {
		w.fail("%v", err)
	}
	return encoded
}

// metadata returns the strings in the metadata of the assignment.
func (b *execution) metadata() (values map[string]string) {
	_ = json.Unmarshal([]byte(b.assignment.GetAdditionalMetadata()), &values) // other values are skipped
	return values
}

// childMetadata returns the metadata for a child of a run with a sticky key. Most children get the key of their parent.
func (b *execution) childMetadata() []byte {
	key := b.metadata()[keySpace]
	if b.world.chance(0.3) {
		key = b.world.randomStickyKey()
	}
	return b.world.encodeMetadata(map[string]string{keySpace: key})
}

// chooseKeyOfChild gives the child of a durable task the sticky key of its parent, another key, or none. Each attempt makes
// the same choice.
func (b *execution) chooseKeyOfChild(spec *limpetv1.RunSpec, code *rand.Rand) {
	key, flows := b.metadata()[keySpace], []string{oneAtATimeFlow, oneAtATimeFlow, unlimitedFlow, keyRelayFlow}
	switch code.IntN(5) {
	case 0:
		key, flows = "", []string{spec.GetWorkflow()}
	case 1, 2:
		key = stickyKey(code.IntN(keyCount))
	}
	spec.Workflow, spec.Metadata = flows[code.IntN(len(flows))], b.world.encodeMetadata(map[string]string{keySpace: key})
}

// freedKey returns the sticky key and the fence in the input of a free run. The key is empty for other runs.
func (b *execution) freedKey() (key string, fence int64) {
	var payload struct {
		Input struct{ Space, Key, Fence string }
	}
	if json.Unmarshal([]byte(b.assignment.GetActionPayload()), &payload) != nil || payload.Input.Space == "" {
		return "", 0
	}
	fence, _ = strconv.ParseInt(payload.Input.Fence, 10, 64) // the checker of I28 reports a 0
	return payload.Input.Space + "/" + payload.Input.Key, fence
}

// beginEvent returns the event for the start of the task's function, with the sticky key that the task has received.
func (b *execution) beginEvent() history.Event {
	e, told := b.event(history.TaskBegin), b.metadata()
	key := told[limpetv1.MetadataPinKey]
	wanted := told[keySpace]
	if strings.HasPrefix(b.action, ringMethod) { // the call of a timer has no metadata of its own
		wanted = b.input().Key
	}
	if key != wanted {
		b.world.fail("task run %s was triggered with the sticky key %q, and received %q", b.key.task, wanted, key)
	}
	if key != "" {
		e.Key, e.KeyState, e.Strategy = spaceOf(b.action)+"/"+key, told[limpetv1.MetadataPinState], cmp.Or(e.Strategy, history.Hard)
		e.Fence, _ = strconv.ParseInt(told[limpetv1.MetadataPinFence], 10, 64) // 0 without a fence
	} else if e.Key, e.Fence = b.freedKey(); e.Key != "" {
		e.KeyState, e.Strategy = history.Freeing, history.Hard
	}
	return e
}
