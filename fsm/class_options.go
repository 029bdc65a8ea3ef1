package fsm

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/callinput"
)

// During a deploy, the workers of one class run different code. So each worker declares some options of its classes itself
// ([state.WorkerClass]), and can lack methods that others have registered.
//
//	option            rule                                                                  where
//	Version           a key is bound only to a worker that isn't outdated                   checkKey, settleKey
//	NeverEvicts       the worker's idle keys don't make room                                evictStickyKey
//	KeepsUntilIdle    a drain hands the keys over only shortly before its deadline          keyHostFor, setDrainDeadline
//	SharedMethods     a call gets a definition that agrees with the worker of its key       planStickyKey
//	AtMostOnceMethods the same, and a lost attempt isn't repeated, whatever its definition  reassignmentLimit
//	Unrecorded        the same, and the worker's runs are never recorded                    markIfUnrecorded
//	Folder            a load copies it to the record of the key's folder                    putFolder
//	Ports             traffic is use, and a leaving key waits for open requests             reportTraffic
//	Resource          a key holds an amount of the worker's total                           claimResource, checkRoom
//	Keep              no key expires before the longest keep of all workers has passed      postponeExpiry
//
// A key stays with an outdated worker until it leaves for another reason, so a new version costs no instance. The newest
// version isn't stored, but follows the workers. That makes stopping the newer workers a rollback. A key with a folder compares
// only the workers of its disk; see [state.View.IsOutdatedFor].

// These constants are part of the log's meaning, so a change needs a new level.
const (
	// Keys that a drain has kept are handed over in the last tenth of its time, within these bounds. They need a free run,
	// which can't start after the deadline.
	minLastHandOver, maxLastHandOver = time.Second, 30 * time.Second
	// methodPatience is how long a call waits for a worker that has its method, if only other workers serve its class. A
	// worker registers its methods shortly before itself.
	methodPatience = 2 * time.Second
	// maxAskedWorkers limits the workers that a trigger checks to choose a definition for a key without a worker.
	maxAskedWorkers = 64
)

// workerClassesFrom returns the classes of a registration.
func workerClassesFrom(s state.View, c *limpetv1.RegisterWorker) (out []state.WorkerClass) {
	if !s.Has(feature.WorkerClasses) {
		return nil
	}
	for _, x := range c.GetClasses() {
		out = append(out, state.WorkerClass{
			Space: x.GetSpace(), Version: x.GetVersion(), NeverEvicts: x.GetNeverEvicts(), KeepsUntilIdle: x.GetKeepsUntilIdle(),
			SharedMethods: x.GetSharedMethods(), AtMostOnceMethods: x.GetAtMostOnceMethods(),
			Unrecorded: x.GetUnrecorded() && s.Has(feature.UnrecordedWorkers),
		})
		if p := x.GetPorts(); p != nil && s.Has(feature.Ports) {
			out[len(out)-1].Ports = &state.PortOptions{Keep: time.Duration(p.GetKeepMs()) * time.Millisecond}
		}
		if stored := x.GetStored(); stored != nil && s.Has(feature.CurrentKeep) {
			out[len(out)-1].Keep = cmp.Or(time.Duration(stored.GetKeepMs())*time.Millisecond, state.Forever)
		}
		if r := x.GetResource(); r != nil && s.Has(feature.Resources) {
			out[len(out)-1].Resource = &state.ResourceOptions{Name: r.GetName(), Total: state.Amount(r.GetTotal())}
		}
		if f := x.GetFolder(); f != nil && c.GetDisk() != "" && s.Has(feature.Folders) {
			out[len(out)-1].Folder = &state.FolderOptions{
				IsHard: f.GetHard(), Wait: time.Duration(f.GetWaitMs()) * time.Millisecond, Keep: time.Duration(f.GetKeepMs()) * time.Millisecond,
			}
		}
	}
	return out
}

// isSharedAt reports whether the code of a worker has the method v as a shared method.
func isSharedAt(w *state.Worker, v *state.Version) bool {
	return slices.Contains(w.Class(v.KeySpace).SharedMethods, v.Tasks[0].Name)
}

// runsAtMostOnceAt reports whether the code of a worker forbids a second execution of the method v.
func runsAtMostOnceAt(w *state.Worker, v *state.Version) bool {
	return slices.Contains(w.Class(v.KeySpace).AtMostOnceMethods, v.Tasks[0].Name) && v.IsMethod()
}

// agreesWithWorker reports whether a definition has the options that a worker has declared for its method. A limit on lost
// attempts is never given up, because workers of release 0.1.0 can set one without declaring it.
func agreesWithWorker(v *state.Version, w *state.Worker) bool {
	if !v.Unrecorded && w.Class(v.KeySpace).Unrecorded {
		return false
	}
	limit := v.Tasks[0].MaxReassignments
	isAtMostOnce := limit != nil && *limit == 0
	return v.SharedMethod == isSharedAt(w, v) && (isAtMostOnce || !runsAtMostOnceAt(w, v))
}

// findDisagreeingWorker checks the workers that can get a new key of a method's class. It returns nil if any of them agrees with
// the latest definition v, and otherwise one of them. They disagree after a rollback, or if an outdated worker has started last.
func findDisagreeingWorker(s state.View, flow *state.Workflow, v *state.Version) (found *state.Worker) {
	if flow.Versions == 1 || !s.Has(feature.WorkerClasses) || !v.IsMethod() {
		return nil
	}
	newest, id := s.NewestClassVersion(v.Tenant, v.KeySpace)
	if w, known := s.Worker(id); known && hasMethod(w, &v.Tasks[0]) { // the loop may end before any worker with this version
		if agreesWithWorker(v, w) {
			return nil
		}
		found = w
	}
	asked := 0
	for w := range s.WorkersOfClass(v.Tenant, v.KeySpace) {
		if !w.IsLostOrDraining() && w.Class(v.KeySpace).Version == newest && hasMethod(w, &v.Tasks[0]) {
			if agreesWithWorker(v, w) {
				return nil
			}
			found = w
		}
		if asked++; asked == maxAskedWorkers {
			break
		}
	}
	return found
}

// setDrainDeadline lets the drain of a worker, which the caller owns, end after the time left, unless it ends earlier.
func setDrainDeadline(w *state.Worker, now state.Instant, left time.Duration) {
	deadline := now.Add(left)
	if w.DrainBy != 0 && w.DrainBy <= deadline {
		return
	}
	if w.DrainBy = deadline; w.KeepsKeys {
		w.HandOverAt = max(1, deadline.Add(-min(max(left/10, minLastHandOver), maxLastHandOver)))
	}
}

// KeepsKeysUntilIdle reports whether a draining worker still serves its keys of a space, because of an option of their class.
func KeepsKeysUntilIdle(w *state.Worker, space string) bool {
	return w.KeepsKeys && w.Class(space).KeepsUntilIdle
}

// keyHostFor is like keyHostOf, for the keys of one space.
func keyHostFor(w *state.Worker, space string) keyHost {
	h := keyHostOf(w)
	if h.keepsKeys && KeepsKeysUntilIdle(w, space) {
		h.handsOver = false
	}
	return h
}

// hasOutdatedProcess reports whether a key would go to older code, because its worker has started again since it got the key.
func hasOutdatedProcess(s state.View, b *state.Binding, w *state.Worker) bool {
	return w != nil && b.Process != w.Process && s.IsOutdatedFor(w, b.ID)
}

// codeVersionOf returns the version of a worker's class for the record of a folder.
func codeVersionOf(s state.View, w *state.Worker, space string) state.CodeVersion {
	if !s.Has(feature.VersionsOfDisks) {
		return state.CodeVersion{}
	}
	return state.CodeVersion{IsKnown: true, Version: w.Class(space).Version}
}

// noteCodeOfCommit records the version of w with the folder of k, which the caller owns, and which can be nil. Code that no longer
// declares the folder changes the state without a report about the folder.
func noteCodeOfCommit(s state.View, k *state.StoredKey, w *state.Worker) {
	if k == nil || k.Folder == nil {
		return
	}
	if code := codeVersionOf(s, w, k.ID.Space()); code != k.Folder.Code {
		k.Folder = new(*k.Folder)
		k.Folder.Code = code
	}
}

// needsMethodCheck reports whether a queued task run fails early if no worker has its method.
func needsMethodCheck(s state.View, t *state.TaskRun) bool {
	r := s.MustRun(t.Run)
	if r.IsTimerCall() && !s.Has(feature.TimerFailures) {
		return false
	}
	return r.UsesKey() && r.Sticky.Strategy == definition.StrategyHard && s.Has(feature.RemovedMethods) && s.MustVersion(t.Version).IsMethod()
}

// isMethodGone reports whether workers serve the class of a call, but none that has or can get its key has the method.
func isMethodGone(s state.View, t *state.TaskRun) bool {
	key := s.MustRun(t.Run).Sticky.ID
	if b, isBound := s.Binding(key); isBound {
		if w, known := s.Worker(b.Worker); known && hasMethod(w, s.Task(t)) {
			return false
		}
	}
	isServed := false
	parent, hasParent := s.TaskRun(s.MustRun(t.Run).ParentTaskRun)
	for w := range s.WorkersOfClass(t.Tenant, key.Space()) {
		holdsParent := hasParent && parent.Status.Held() && parent.Worker == w.ID // see worker_drain.go
		isClosedByDrain := w.Mode == state.ModeDraining && !holdsParent
		if w.Lease.State == state.LeaseLost || isClosedByDrain || s.IsOutdatedFor(w, key) {
			continue
		}
		if hasMethod(w, s.Task(t)) {
			return false
		}
		if w.Lease.State == state.LeaseLive && w.Mode != state.ModeDraining {
			isServed = true
		}
	}
	return isServed
}

// failIfMethodIsGone is called at each deadline of a queued task run. It reports whether it has failed the task run.
func (m *Machine) failIfMethodIsGone(t *state.TaskRun) bool {
	s := m.st
	// Other deadlines, such as the end of a wait for a disk, can come before the first check.
	isEarly := s.Now() < min(t.QueuedAt.Add(methodPatience), t.ScheduleBy) && s.Has(feature.FullMethodPatience)
	if isEarly || !needsMethodCheck(s.View, t) || !isMethodGone(s.View, t) {
		return false
	}
	m.endTaskRun(t, state.Failed, m.newEndReason(cause.NoMethod, s.MustVersion(t.Version).KeySpace, s.Task(t).Name))
	return true
}

// nextMethodCheck returns the next time for failIfMethodIsGone. The pauses double, so a long queue costs few checks.
func nextMethodCheck(t *state.TaskRun, now state.Instant) state.Instant {
	wait := methodPatience
	for wait <= now.Sub(t.QueuedAt) && wait < math.MaxInt64/2 {
		wait *= 2
	}
	return max(t.QueuedAt.Add(wait), now.Add(1))
}

// The following functions apply the options of a definition, which are Stored, SharedMethod, TimerOnly and Unrecorded.
//
// In a deploy that makes a class stored, old workers would complete calls without storing them. So a stored method has an
// action of its own, which only new workers register. They register the old action too, for the calls that wait already. An
// old worker that starts again doesn't change the class back while it has stored keys or a connected new worker. If it has
// changed the class back, the first commit makes it stored again.

// checkClassOptions refuses a stored or shared version unless it has the shape that the rules for it need. If
// allowsSharedLimit is true, a shared method can have one limit that no other workflow has.
func checkClassOptions(v *state.Version, allowsSharedLimit bool) *Refusal {
	hasSharedLimit := allowsSharedLimit && len(v.Limits) == 1 && len(v.Shared()) == 0 && len(v.Tasks[0].Limits) == 0
	hasOtherLimits := v.Tasks[0].Limited() && !hasSharedLimit
	if v.SharedMethod && (!v.IsMethod() || hasOtherLimits) {
		return refuse(CodeInvalid, "name", v.Name, cause.SharedWorkflowUnfit)
	}
	hasRightLimits := v.SharedMethod || len(v.Limits) == 1
	hasStoredSuffix := strings.HasSuffix(v.Tasks[0].Action, limpetv1.StoredActionSuffix)
	if v.Stored && (!v.IsMethod() || !hasRightLimits || v.Idempotency != nil || !hasStoredSuffix) {
		return refuse(CodeInvalid, "name", v.Name, cause.StoredWorkflowUnfit, limpetv1.StoredActionSuffix)
	}
	return nil
}

// mustCommit reports whether the worker w needs a commit to complete the run r, which uses a key. That is also true for an old
// call of a key with stored data, so an old worker can't complete such a call.
func mustCommit(s state.View, r *state.Run, w *state.Worker) bool {
	v := s.MustVersion(r.Version)
	if !s.Has(feature.StoredClasses) || !v.IsMethod() {
		return false
	}
	if v.Stored {
		return true
	}
	_, hasData := s.StoredKey(r.Sticky.ID)
	return hasData || hasStoredAction(w, v.Tasks[0].Action)
}

// makeClassStored is called when the worker w has stored the first key of a class. An old worker may have registered the class
// after w did, while w wasn't connected. Then all calls would be refused from now on, because w doesn't register it again.
func (m *Machine) makeClassStored(w *state.Worker, space string) {
	s := m.st
	for _, flow := range slices.Collect(s.Workflows(w.Tenant)) {
		latest := s.MustVersion(flow.Latest)
		if latest.Stored || latest.KeySpace != space || !latest.IsMethod() {
			continue
		}
		versions := newestVersionsFirst(s.View, flow)
		fits := func(v *state.Version) bool { return v.Stored && len(runObjections(s.View, w, v, &state.Run{}, 1)) == 0 }
		if i := slices.IndexFunc(versions, fits); i >= 0 {
			m.setLatestVersion(new(*flow), versions[i], latest)
		}
	}
}

// staysStored reports whether the latest version of a workflow is stored, and must not be replaced by a version that isn't.
func staysStored(s state.View, flow *state.Workflow, latest *state.Version) bool {
	return latest.Stored && s.Has(feature.StoredClasses) && (s.HasStoredKeys(flow.Tenant, latest.KeySpace) || FindServingWorker(s, flow) != "")
}

// checkMethodIsStored refuses a run of a method that would ignore the stored keys of its class.
func checkMethodIsStored(s state.View, v *state.Version) *Refusal {
	if !v.Stored && v.IsMethod() && s.HasStoredKeys(v.Tenant, v.KeySpace) {
		return refuse(CodeConflict, "name", v.Name, cause.MethodNotStored, v.KeySpace)
	}
	return nil
}

// checkNotTimerOnly refuses a run that no timer starts, if v or the latest version of its method has the option timer_only. An old
// worker that registers the method again removes the option, so the libraries check it too.
func checkNotTimerOnly(s state.View, field string, v *state.Version) *Refusal {
	if v.IsMethod() && s.Has(feature.TimerOnlyMethods) && (v.TimerOnly || s.MustVersion(s.MustWorkflow(v.Workflow).Latest).TimerOnly) {
		return refuse(CodeInvalid, field, v.Name, cause.MethodTimerOnly)
	}
	return nil
}

// isUnrecorded reports whether a new run of the version v must not be recorded. During a deploy, old workers can get runs of an
// earlier version, so the latest version counts too.
func isUnrecorded(s state.View, v *state.Version) bool {
	return s.Has(feature.UnrecordedRuns) && (v.Unrecorded || s.MustVersion(s.MustWorkflow(v.Workflow).Latest).Unrecorded)
}

// markIfUnrecorded is called when a run with a key is assigned to w. The run can have the definition of older code than the
// worker's, for example because a restore has brought it back, or because an older worker has registered it later.
func (m *Machine) markIfUnrecorded(r *state.Run, w *state.Worker) {
	s := m.st
	flow, exists := s.WorkflowByID(r.Workflow)
	hasNewerVersion := exists && flow.Latest != r.Version
	isLatestUnrecorded := hasNewerVersion && s.MustVersion(flow.Latest).Unrecorded && s.Has(feature.UnrecordedWaitingCalls)
	isWorkerUnrecorded := w.Class(r.Sticky.ID.Space()).Unrecorded && (r.FreesKey() || s.MustVersion(r.Version).IsMethod())
	if !r.Unrecorded && (isLatestUnrecorded || isWorkerUnrecorded) {
		marked := *r
		marked.Unrecorded = true
		s.SetRun(&marked)
	}
}

// recordForHistory returns what the history keeps of a run that has left the state.
func recordForHistory(a *state.Archived) *state.Archived {
	if !a.Run.Unrecorded {
		return a
	}
	if a.Run.FreesKey() { // the cluster has written the input, which tells why the key has left
		return a.WithoutContents(a.Run.Input)
	}
	return a.WithoutContents(callinput.Digest(string(a.Run.ID), a.Run.Input))
}
