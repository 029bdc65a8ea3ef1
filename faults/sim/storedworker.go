package sim

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// This file executes the calls of the stored class with the protocol of the libraries. A worker doesn't learn whether its
// commit has counted. So it keeps a committed and a pending copy of the state, until the next call names the stored version.

// Values of Detail in a MethodBegan event.
const (
	StateKept       = "kept"        // no commit was pending, and the version is unchanged
	StateAdopted    = "adopted"     // the pending commit has counted
	StateRolledBack = "rolled back" // the pending commit hasn't counted
	StateLoaded     = "loaded"      // the instance is new
)

// Values of Detail in a MethodReturned event. It is empty if the worker sends its report once, and at once.
const (
	ReportDropped  = "dropped"
	ReportDelayed  = "delayed"
	ReportRepeated = "repeated"
)

// padding fills some items of a list, because the cluster stores a long list in several parts.
const padding = "~"

// stateCopy is one version of a state.
type stateCopy struct {
	version string
	list    []string
	stored  listCopy
}

// instance is the memory of a worker process for one key.
type instance struct {
	turn chan struct{} // contains a value while a method runs, and guards the other fields

	fence              int64
	committed, pending *stateCopy      // committed is nil if the instance is closed
	isDestroyed        bool            // the pending commit destroys the key
	reported           <-chan struct{} // closed when the worker has stopped sending its latest commit; can be nil
}

// lockInstance waits until no method of a key runs in this process. It returns nil if the attempt is cancelled before.
// Otherwise, the caller must call unlock.
func (b *execution) lockInstance(key string) *instance {
	b.mu.Lock()
	if b.instances[key] == nil {
		b.instances[key] = &instance{turn: make(chan struct{}, 1)}
	}
	x := b.instances[key]
	b.mu.Unlock()
	select {
	case x.turn <- struct{}{}:
		return x
	case <-b.ctx.Done():
		return nil
	}
}

func (x *instance) unlock() { <-x.turn }

func (x *instance) close() { x.committed, x.pending, x.isDestroyed = nil, nil, false }

// adopt continues with the latest state in memory if it has this version. It returns "" if that isn't possible.
func (x *instance) adopt(version string) (how string) {
	switch {
	case x.committed == nil, x.isDestroyed:
	case x.pending == nil && x.committed.version == version:
		return StateKept
	case x.pending != nil && x.pending.version == version:
		x.committed, x.pending = x.pending, nil
		return StateAdopted
	}
	return ""
}

// followVersion brings an instance to the stored version, and returns how. It returns "" if the state can't be read.
func (b *execution) followVersion(x *instance, key, version string) (how string) {
	if how = x.adopt(version); how != "" {
		return how
	}
	var stored stateCopy
	if x.committed != nil || version != "" {
		// The outcome of the pending commit may still be open.
		if x.committed != nil && x.reported != nil {
			select {
			case <-x.reported:
			case <-b.ctx.Done():
			}
		}
		var ok bool
		if stored, ok = b.loadState(key); !ok {
			return ""
		}
	}
	if how = x.adopt(stored.version); how != "" {
		return how
	}
	if x.committed != nil && x.pending != nil && stored.version == x.committed.version && stored.version != x.pending.version {
		x.pending, x.isDestroyed = nil, false
		return StateRolledBack
	}
	x.close()
	x.committed = &stored
	return StateLoaded
}

// loadState reads the state of a key from a node, and updates b.cursor.
func (b *execution) loadState(key string) (stored stateCopy, ok bool) {
	w := b.world
	for range 5 {
		if answer, err := b.requestState(key); err == nil {
			b.cursor = answer.GetCursor()
			return stateCopy{answer.GetVersion(), w.decodeList(answer.GetFields()), w.decodeStoredList(answer.GetFields(), answer.GetLists())}, true
		}
		if sleep(b.ctx, w.drawDurationBetween(50*time.Millisecond, 500*time.Millisecond)) != nil || !b.waitThawed() {
			break
		}
	}
	return stateCopy{}, false
}

// requestState calls LoadState. A worker without gRPC reads the state like a client.
func (b *execution) requestState(key string) (*limpetv1.LoadStateResponse, error) {
	ctx, cancel := context.WithTimeout(b.ctx, 2*time.Second)
	defer cancel()
	if b.sdk != nil {
		return limpetv1.NewMemberClient(b.sdk.channel()).LoadState(ctx, &limpetv1.LoadStateRequest{WorkerId: b.worker, TaskRunId: b.key.task})
	}
	_, read, err := b.world.getState(ctx, b.host, key)
	if err != nil {
		return nil, err
	}
	info, run := read.info, &state.Run{ID: state.RunID(b.run), Sticky: &state.RunKey{ID: storedKeyID(key)}}
	return &limpetv1.LoadStateResponse{Version: info.GetVersion(), Fields: info.GetFields(), Lists: info.GetLists(), Cursor: read.view.CursorForCall(run).String()}, nil
}

// executeStoredCall is like execute for a method of the stored class. Its reports go to node first.
func (b *execution) executeStoredCall(node string) {
	w, reported := b.world, make(chan struct{})
	var returned history.Event
	if f, _ := taskOf(b.action); f.isShared {
		returned = b.callSharedMethod()
	} else {
		returned = b.callStoredMethod(reported)
	}
	isCancelledBeforeCommit := func() bool { return b.ctx.Err() != nil && b.commit == nil }
	if !b.waitThawed() || isCancelledBeforeCommit() {
		close(reported)
		b.acknowledgeInterruption()
		return
	}
	if errors.Is(b.folderError, workerdisk.ErrStale) {
		w.recorder.Add(b.event(history.TaskInterrupted))
		return
	}
	w.recorder.Add(b.event(history.TaskEnd))
	if errors.Is(b.folderError, workerdisk.ErrHardFolderLost) {
		b.report(history.OpFailedWithoutRetry, node)
		return
	}
	if b.commit == nil {
		b.report(history.OpFailed, node)
		return
	}
	pause := w.drawDurationBetween(100*time.Millisecond, 2*time.Second)
	switch returned.Detail {
	case ReportDropped:
		close(reported)
		return
	case ReportDelayed: // the report is sent even if the attempt is cancelled meanwhile
		_ = sleep(b.workerProcess.ctx, pause)
	}
	if b.waitThawed() {
		b.report(history.OpCompleted, node)
	}
	close(reported)
	if returned.Detail == ReportRepeated && sleep(b.workerProcess.ctx, pause) == nil && b.waitThawed() {
		b.report(history.OpCompleted, w.anyNode())
	}
}

// callStoredMethod executes a method. If the method returns, it sets b.commit, and returns the MethodReturned event. The
// caller must then close reported after its report.
func (b *execution) callStoredMethod(reported <-chan struct{}) (e history.Event) {
	w := b.world
	f, s := taskOf(b.action)
	key, version := b.keyAndVersion()
	x := b.lockInstance(key)
	if x == nil {
		return e
	}
	defer x.unlock()
	if fence := b.beginEvent().Fence; fence > x.fence {
		x.close()
		x.fence = fence
	}
	release, ok := b.useFolder()
	if !ok {
		return e
	}
	defer release()
	e = b.event(history.MethodBegan)
	if e.Detail = b.followVersion(x, key, version); e.Detail == "" || b.ctx.Err() != nil {
		return e
	}
	b.shareVersion(x.committed)
	e.Key, e.Call, e.Data = keySpace+"/"+key, b.run, &history.KeyData{List: x.committed.list, Cursor: b.cursor}
	if f.name == ringMethod {
		e.Call, e.Mode = b.input().Timer, history.Timer
	}
	w.recorder.Add(e)
	b.takeMethodSteps(e.Call)

	e.Detail, e.Data = "", b.chooseChange(e)
	w.replaceTimerWithSteps(key, e.Data)
	took, isCalm := b.drawDuration(s), w.faultsEnded.Load() || w.plan.hasProbes()
	if took < 2*time.Second || isCalm { // the other calls may time out
		took /= 4
	}
	if f.name == onceMethod && !isCalm { // faults must often hit these calls
		took += time.Second
	}
	if sleep(b.ctx, took) == nil && b.waitThawed() {
		b.runClassCode(f)
	}
	if !b.readSomeItems("a method", x.committed.stored) || !b.waitThawed() || b.ctx.Err() != nil {
		return e
	}
	if !isCalm && w.chance(w.failureRateOf(s)) {
		e.Kind = history.MethodFailed
		w.recorder.Add(e)
		return e
	}
	b.commit = w.newCommit(*x.committed, e.Data)
	w.addListChange(b.commit, x.committed.stored)
	switch stored := x.committed.stored.after(b.commit); {
	case e.Data.Destroys:
		x.pending, x.isDestroyed = &stateCopy{b.commit.GetVersion(), e.Data.List, stored}, true
	case len(e.Data.List) > 0:
		x.pending = &stateCopy{b.commit.GetVersion(), slices.Concat(x.committed.list, e.Data.List), stored}
	}
	b.shareVersion(x.pending)
	// The instances with an odd fence stand for classes with hooks.
	if b.metadata()[limpetv1.MetadataPinLast] != "" && x.fence%2 == 0 {
		x.close()
		b.commit.HasDroppedInstance = true
	}
	x.reported, e.Kind, e.Detail = reported, history.MethodReturned, w.chooseFateOfReport(isCalm)
	w.recorder.Add(e)
	return e
}

// keyAndVersion returns the key and the stored version that the assignment names. It sets b.cursor.
func (b *execution) keyAndVersion() (key, version string) {
	told := b.metadata()
	version, hasVersion := told[limpetv1.MetadataPinVersion]
	if b.cursor = told[limpetv1.MetadataPinCursor]; !hasVersion || b.cursor == "" {
		b.world.fail("task run %s is a call of a stored class, and has received no version or no cursor", b.key.task)
	}
	return told[limpetv1.MetadataPinKey], version
}

// chooseFateOfReport returns the Detail of a MethodReturned event.
func (w *world) chooseFateOfReport(isCalm bool) string {
	fates := []string{ReportDropped, ReportDelayed, ReportDelayed, ReportDelayed, ReportRepeated, ReportRepeated, ReportRepeated}
	if n := w.randomIndex(30); n < len(fates) && !isCalm {
		return fates[n]
	}
	return ""
}

// chooseChange returns what the method of a MethodBegan event changes. Each attempt chooses anew. Most append the ID of their
// call, and some only read. Two thirds publish events.
func (b *execution) chooseChange(began history.Event) *history.KeyData {
	w, isTimer := b.world, began.Mode == history.Timer
	if w.plan.hasProbes() && !isTimer { // the observer doesn't follow the data of its keys
		return &history.KeyData{}
	}
	change := &history.KeyData{Destroys: w.chance(0.05), Keep: keepOf(strings.TrimPrefix(began.Key, keySpace+"/"))}
	chanceToAppend := 0.92
	if change.Destroys {
		chanceToAppend = 0.3
	}
	if isTimer || w.chance(chanceToAppend) {
		change.List = []string{began.Call}
	}
	for range w.randomIndex(3) {
		change.Events = append(change.Events, strconv.Quote(w.uuid()))
	}
	if !w.faultsEnded.Load() && w.chance(0.5) {
		w.changeRandomTimer(change)
	}
	return change
}

// changeRandomTimer adds the setting or the cancellation of a timer to a change. With only two names, timers are often replaced.
func (w *world) changeRandomTimer(change *history.KeyData) {
	t := history.KeyTimer{Name: strconv.Itoa(w.randomIndex(2)), ID: w.uuid()}
	soon := w.drawDurationBetween(time.Millisecond, 2500*time.Millisecond).Truncate(time.Millisecond)
	switch n := w.randomIndex(20); {
	case n < 4 && !change.Destroys:
		change.Cancels = []string{t.Name}
		return
	case n < 8: // no delay
	case n < 11: // some of these dates have passed
		t.Date = w.recorder.Since(time.Now().Truncate(time.Millisecond)) + soon - 500*time.Millisecond
	case n < 12:
		t.Delay = time.Hour
	default:
		t.Delay = soon
	}
	change.Timers = []history.KeyTimer{t}
}

// newCommit returns the commit that applies a change to the state base.
func (w *world) newCommit(base stateCopy, change *history.KeyData) *limpetv1.Commit {
	c := &limpetv1.Commit{
		BaseVersion: base.version, Destroy: change.Destroys, CancelledTimers: change.Cancels, KeepMs: change.Keep.Milliseconds(),
		Events: slices.Clone(change.Events),
	}
	for _, t := range change.Timers {
		setting := &limpetv1.TimerSetting{Name: t.Name, Method: strings.TrimPrefix(ringMethod, keySpace+"."), Argument: strconv.Quote(t.ID), AfterMs: t.Delay.Milliseconds()}
		if w.plan.hasLiveClass() && w.chance(0.3) {
			setting.Method = strings.TrimPrefix(sharedRingMethod, keySpace+".")
		}
		if t.Date != 0 {
			setting.AtUnixMs = w.recorder.Start().Add(t.Date).UnixMilli()
		}
		c.Timers = append(c.Timers, setting)
	}
	if len(change.List) == 0 {
		return c
	}
	items := slices.Clone(change.List)
	if w.chance(0.1) {
		items[0] += strings.Repeat(padding, 4<<10)
	}
	list := &limpetv1.FieldChange{Name: listField, Operation: limpetv1.FieldChange_SET, Value: `["` + strings.Join(items, `","`) + `"]`}
	length := len(items)
	if !change.Destroys && len(base.list) > 0 {
		list.Operation, length = limpetv1.FieldChange_APPEND, length+len(base.list)
	}
	c.Version, c.Changes = strings.ReplaceAll(w.uuid(), "-", ""), []*limpetv1.FieldChange{list}
	if length%2 == 1 {
		c.Changes = append(c.Changes, &limpetv1.FieldChange{Name: lastField, Operation: limpetv1.FieldChange_SET, Value: strconv.Quote(change.List[len(items)-1])})
	} else if list.GetOperation() == limpetv1.FieldChange_APPEND {
		c.Changes = append(c.Changes, &limpetv1.FieldChange{Name: lastField, Operation: limpetv1.FieldChange_REMOVE})
	}
	return c
}

// input returns the input of a call.
func (b *execution) input() classInput {
	var payload struct{ Input classInput }
	if err := json.Unmarshal([]byte(b.assignment.GetActionPayload()), &payload); err != nil {
		b.world.fail("the input of task run %s: %v", b.key.task, err)
	}
	return payload.Input
}

// closeFreedInstance closes the instance of the key that a free run names.
func (b *execution) closeFreedInstance() {
	name, fence := b.freedKey()
	key := strings.TrimPrefix(name, keySpace+"/")
	if x := b.lockInstance(key); x != nil {
		x.close()
		x.unlock()
	}
	if b.disk != nil {
		b.dropInstances(func(x *folderInstance) bool { return x.key == key && x.fence <= fence })
	}
}
