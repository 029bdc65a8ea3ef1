package sim

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file makes the class of classes.go a stored class, and contains what clients and operators do with its data.
// storedworker.go has the workers, and storedkeys.go observes the results.

// shareOfStoredClasses is the share of the scenarios with a class in which the class is stored.
const shareOfStoredClasses = 0.5

// Names of the methods that only the stored class has.
const (
	ringMethod     = keySpace + ".ring"     // timers call it
	callBackMethod = keySpace + ".callback" // starts a call of the key that has called it
)

// The fields of the state. lastField repeats the last item of listField, and is missing if the list has an even length.
const (
	listField = "calls"
	lastField = "last"
)

// keepTime is the option keep of some keys.
const keepTime = 1500 * time.Millisecond

func keepOf(key string) time.Duration {
	if key == stickyKey(1) || key == stickyKey(3) || key == quietKey(1) || key == quietKey(3) {
		return keepTime
	}
	return 0
}

// storedMethods returns all methods of the stored class. The first is the method of the timers.
func storedMethods() []workflow {
	all := append([]workflow{
		inTurn(ringMethod, task{name: "ring", failureRate: 0.4, retries: 1, backoff: 1000}),
		inTurn(callBackMethod, task{name: "callback"}),
	}, classWorkflows()...)
	all = slices.DeleteFunc(all, func(f workflow) bool { return !isMethod(f.name) })
	for i := range all {
		all[i].isStored = true
	}
	return all
}

// StoreClass is like ServeClass, for a stored class. The libraries don't share the way in which Ruby's SDK treats
// cancellations, so such workers behave like Python's SDK instead.
func (p *Plan) StoreClass() {
	p.ServeClass()
	for i := range p.Workers {
		if p.Workers[i].StoresClass = true; p.Workers[i].SDK == "ruby" {
			p.Workers[i].SDK = "python"
		}
	}
}

func (p *Plan) storesClass() bool { return len(p.Workers) > 0 && p.Workers[0].StoresClass }

// withStoredActions adds both actions of each stored method to a sorted list, if the worker has the stored class.
func (w WorkerPlan) withStoredActions(actions []string) []string {
	if !w.StoresClass {
		return actions
	}
	methods := storedMethods()
	if w.Class != nil {
		methods = append(methods, slices.DeleteFunc(liveMethods(), func(f workflow) bool { return f.name == removedMethod })...)
	}
	for _, f := range methods {
		action := f.name + ":" + f.tasks[0].name
		actions = append(actions, action, action+limpetv1.StoredActionSuffix)
	}
	slices.Sort(actions)
	return slices.Compact(actions)
}

// useStoredClass is like useClasses. The class becomes stored while its first calls wait, as in a deploy.
func (w *world) useStoredClass(host string, length time.Duration) {
	end, methods := time.Now().Add(length), storedMethods()
	if !w.registerClassBy(end, func() bool { return w.registerStored(host, methods[:2]) && w.registerWorkflows(host, classWorkflows()) }) {
		return
	}
	for range 2 {
		w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: stickyKey(0)})
	}
	if !w.registerClassBy(end, func() bool { return w.registerStored(host, methods[2:]) }) {
		return
	}
	w.isClassStored.Store(true)
	w.background.Go(func() { w.callClass(host, end) })
	for n := 1; time.Now().Before(end) && sleep(w.ctx, w.drawDurationBetween(0, time.Second)) == nil; n++ {
		w.background.Go(func() { w.disturbStoredKeys(host) })
		if n == 20 {
			w.background.Go(func() { w.saveAndCheckBackup(host) })
		}
	}
}

// registerStored registers stored methods, and reports whether all calls have succeeded. If the first worker uses gRPC, it
// calls PutClassWorkflow.
func (w *world) registerStored(host string, methods []workflow) bool {
	in := w.currentProcess("w1")
	if in == nil || in.sdk == nil {
		return w.registerWorkflows(host, methods)
	}
	for _, f := range methods {
		s := f.tasks[0]
		task := &compatv1.CreateTaskOpts{ReadableId: s.name, Action: f.name + ":" + s.name + limpetv1.StoredActionSuffix, Retries: s.retries, MaxReassignmentsAllowed: s.reassignments}
		if s.timeout != 0 {
			task.Timeout = s.timeout.String()
		}
		if s.backoff != 0 {
			task.BackoffFactor = new(float32(s.backoff) / 1000)
		}
		encoded, err := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
			Name:  f.name,
			Tasks: []*compatv1.CreateTaskOpts{task},
			ConcurrencyArr: []*compatv1.Concurrency{{
				Name: new(limpetv1.StickyKeyPrefix + keySpace), Expression: classKeyExpression, MaxRuns: new(int32(1)),
				LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN), IsTenantScoped: new(true),
			}},
		})
		if err != nil {
			w.fail("%v", err)
			return false
		}
		ctx, cancel := context.WithTimeout(in.ctx, 3*time.Second)
		_, err = limpetv1.NewMemberClient(in.sdk.channel()).PutClassWorkflow(ctx, &limpetv1.PutClassWorkflowRequest{Workflow: encoded, Options: &limpetv1.ClassOptions{Stored: true, Shared: f.isShared}})
		cancel()
		if err != nil {
			return false
		}
	}
	return true
}

// disturbStoredKeys makes a random call of a client or an operator.
func (w *world) disturbStoredKeys(host string) {
	view, key := w.observer.latest().view, w.randomStickyKey()
	withCall := func(matches func(*state.Run) bool, do func(ctx context.Context, host, run string)) {
		runs := slices.DeleteFunc(slices.Collect(view.Runs(false)), func(r *state.Run) bool {
			return !isMethod(view.MustVersion(r.Version).Name) || !matches(r)
		})
		if len(runs) > 0 {
			do(w.ctx, host, string(runs[w.randomIndex(len(runs))].ID))
		}
	}
	if w.chance(0.6) { // a change must often overtake a method
		withCall(func(r *state.Run) bool { return view.MustTaskRun(r.Tasks[0]).Status.Held() }, func(_ context.Context, _, run string) {
			key = view.MustRun(state.RunID(run)).Sticky.ID.Key()
		})
	}
	switch n := w.randomIndex(24); {
	case n < 3:
		change := &history.KeyData{Destroys: true, List: []string{w.uuid(), w.uuid()}, Keep: keepOf(key)}
		w.changeRandomTimer(change)
		w.importKey(host, key, change, w.drawItems())
	case n < 5:
		w.deleteKey(host, key)
	case n < 7:
		withCall(func(r *state.Run) bool { return r.Status == state.Completed }, w.clients.replayRun)
	case n < 9:
		withCall(func(r *state.Run) bool { return r.Status == state.Failed || r.Status == state.Cancelled }, w.clients.retryRun)
	case n < 11:
		withCall(func(r *state.Run) bool { return !r.Status.Final() }, w.clients.cancelRun)
	case n < 13:
		w.limitStoredBytes(host, max(1, int64(view.UsageOf(tenant).StoredBytes)))
		if sleep(w.ctx, w.drawDurationBetween(200*time.Millisecond, 1500*time.Millisecond)) == nil {
			w.limitStoredBytes(host, 0)
		}
	case n < 14 && view.HasStoredKeys(tenant, keySpace): // like an old worker that starts again
		w.registerWorkflows(host, classWorkflows()[:1])
	default:
		w.readState(host, key)
	}
}

// importKey imports a key whose stored list has the items, and reports whether that has succeeded.
func (w *world) importKey(host, key string, change *history.KeyData, items []string) bool {
	e := history.Event{Op: history.OpImportKey, Call: w.clients.nextCallID(), Data: change}
	imported, replaces := &limpetv1.ImportedKey{Space: keySpace, Key: key, Commit: w.newCommit(stateCopy{}, change)}, w.chance(0.8)
	imported.Commit.Destroy = false
	w.addImportedItems(imported.GetCommit(), items)
	w.uploadItems(host, imported)
	_, ok := w.clients.propose(w.ctx, host, e, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
			TenantId: tenant, Keys: []*limpetv1.ImportedKey{imported}, Replace: replaces, Actor: "sim", Operation: e.Call,
		}}}
	})
	return ok
}

func (w *world) deleteKey(host, key string) {
	e := history.Event{Op: history.OpDeleteKey, Call: w.clients.nextCallID(), Data: &history.KeyData{Destroys: true}}
	w.clients.propose(w.ctx, host, e, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_DeleteStoredKeys{DeleteStoredKeys: &limpetv1.DeleteStoredKeys{
			TenantId: tenant, Space: keySpace, Keys: []string{key}, Actor: "sim", Operation: e.Call,
		}}}
	})
}

// limitStoredBytes sets the tenant's limit for stored keys. 0 removes it.
func (w *world) limitStoredBytes(host string, limit int64) {
	w.proposeForOperator(host, history.OpLimitState, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
		TenantId: tenant, ActorTenantId: tenant, Actor: "sim", Limits: &limpetv1.TenantLimits{StoredBytes: &limit},
	}}})
}

// removeStoredLimit removes a limit that a fault has left behind, because timers would fail for ever.
func (w *world) removeStoredLimit() {
	if storedLimit(w.observer.latest().view) != 0 {
		w.limitStoredBytes("c1", 0)
	}
}

// keyRead is a state of a node, with the data that one key has in it. info is nil if the key has no data.
type keyRead struct {
	view state.View
	info *limpetv1.StoredKeyInfo
}

// getState reads a key at any node, with the code of the call GetState. info is nil if the key has no data. Then it reads
// the key again, together with the node's state.
func (w *world) getState(ctx context.Context, host, key string) (info *limpetv1.StoredKeyInfo, again keyRead, err error) {
	err = w.call(ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) (err error) {
		if info, _, err = class.StoredKey(ctx, w.classServiceAt(p).Cluster, tenant, keySpace, key); err != nil {
			return err
		}
		r, err := p.node.ReadValues(ctx)
		if err != nil {
			return err
		}
		defer r.Close()
		again, err = readKey(r, key)
		return err
	})
	return info, again, err
}

func storedKeyID(key string) state.KeyID { return state.NewKeyID(tenant, keySpace, key) }

func readKey(r clusterapi.ValueReader, key string) (keyRead, error) {
	view, err := keyReader(r).ViewWith(storedKeyID(key))
	if err != nil {
		return keyRead{}, err
	}
	read := keyRead{view: view}
	k, ok := read.view.StoredKey(storedKeyID(key))
	if !ok {
		return read, nil
	}
	k, err = r.Load(k)
	if err == nil {
		read.info = class.DescribeStoredKey(read.view, k, true)
		err = readAllItems(r, k, read.info)
	}
	return read, err
}

func (w *world) readState(host, key string) {
	ctx, cancel := context.WithTimeout(w.ctx, 3*time.Second)
	defer cancel()
	since := w.recorder.Since(time.Now())
	if info, again, err := w.getState(ctx, host, key); err == nil {
		e := history.Event{Op: history.OpReadState, Client: host, Since: since, Due: w.recorder.Since(time.Now())}
		w.recordRead(e, key, info)
		w.recordEvents(e, key, again)
		w.checkStoredList(e.Op, again.info)
	}
}

// recordAllStoredKeys records a read of each key. The event e has the times of the read.
func (w *world) recordAllStoredKeys(e history.Event, r clusterapi.ValueReader) {
	e.Wall = w.recorder.Since(time.Unix(0, r.View().Wall()))
	for _, key := range allStoredKeys() {
		read, err := readKey(r, key)
		if err != nil {
			w.fail("%s: %v", e.Op, err)
			continue
		}
		w.recordRead(e, key, read.info)
		w.recordEvents(e, key, read)
		w.checkStoredList(e.Op, read.info)
	}
}

// recordEvents records the events of a key, with its list and its cursor. The event e has the times of the read.
func (w *world) recordEvents(e history.Event, key string, read keyRead) {
	id, v := storedKeyID(key), read.view
	e.Kind, e.Key = history.EventsRead, id.Name()
	e.Data = &history.KeyData{List: w.decodeList(read.info.GetFields()), Cursor: v.CursorOfState(id).String()}
	if topic, ok := v.Topic(state.KeyTopicID(id)); ok {
		for c := range v.Messages(topic, 0) {
			e.Data.Events = append(e.Data.Events, string(c.Message))
		}
	}
	w.recorder.Add(e)
}

func (w *world) recordRead(e history.Event, key string, info *limpetv1.StoredKeyInfo) {
	e.Kind, e.Key, e.Data = history.StateRead, keySpace+"/"+key, &history.KeyData{List: w.decodeList(info.GetFields())}
	for _, t := range info.GetTimers() {
		e.Data.Timers = append(e.Data.Timers, history.KeyTimer{Name: t.GetName(), ID: strings.Trim(t.GetArgument(), `"`)})
	}
	w.recorder.Add(e)
}

// decodeList returns the list in the fields of a state, without the padding of its items.
func (w *world) decodeList(fields []*limpetv1.StateField) (list []string) {
	var last, wantLast string
	values := map[string]any{listField: &list, lastField: &last, listCopyField: new(listCopy)}
	for _, f := range fields {
		if err := json.Unmarshal([]byte(f.GetValue()), values[f.GetName()]); err != nil {
			w.fail("the stored field %s is %q: %v", f.GetName(), f.GetValue(), err)
		}
	}
	for i := range list {
		list[i] = strings.TrimRight(list[i], padding)
	}
	if len(list)%2 == 1 {
		wantLast = list[len(list)-1]
	}
	if last != wantLast {
		w.fail("a state has only a part of a commit: its list is %v, and the field %s is %q", list, lastField, last)
	}
	return list
}
