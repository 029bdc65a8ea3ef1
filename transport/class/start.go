package class

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/callinput"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

const (
	// DefaultIdempotencyTTL is only an hour, because all keys are in the memory of every node.
	DefaultIdempotencyTTL = time.Hour
	maxIdempotencyKey     = 255 // bytes
	maxKeyInError         = 200 // bytes
	// maxComparedChildren limits the search for the call that an earlier attempt has made.
	maxComparedChildren = 1000
)

// Start starts a call, and returns its run. Each request for a single run comes here: from HTTP, the libraries, the published
// SDKs and operators. They use the same requests for methods and for other workflows, so Start accepts any workflow. Bulk
// triggers and the steps of durable tasks have commands of their own, and the state machine starts the calls of timers.
//
// With an idempotency key, which can be nil, Start returns the run of an earlier call with the same key. If a later attempt of
// a method makes another call than an earlier attempt, the method's log gets a warning.
func Start(ctx context.Context, d *call.Cluster, t state.TenantID, spec *limpetv1.RunSpec, key *IdempotencyKey) (id string, err error) {
	view := d.Backend.View()
	earlier := findReplacedCall(view, t, spec)
	if key != nil {
		id, err = startOnce(ctx, d, t, spec, key)
	} else {
		adoptIfReordered(view, spec, earlier)
		id, err = d.Trigger(ctx, t, spec)
	}
	if err == nil {
		warnOfChangedCall(ctx, d, spec, earlier)
	}
	return id, err
}

// IdempotencyKey is the key with which a caller makes a call safe to repeat.
type IdempotencyKey struct {
	// Field names the header or field in errors, and Text is its value.
	Field, Text string
	// Spellings lists header values that mean Text, beginning with the caller's value. Keys that release 0.1.0
	// has stored have such a spelling.
	Spellings []string
	// StickyKey is empty unless a method is called. It belongs to the scope of the key, like the workflow, so that two
	// conversations can number their messages independently.
	StickyKey string
	TTL       time.Duration
	// ErrorIfNew refuses the call, unless it is nil or the call is a repeat.
	ErrorIfNew error
}

// startOnce starts a run, or returns the run of an earlier call with the same key.
func startOnce(ctx context.Context, d *call.Cluster, t state.TenantID, spec *limpetv1.RunSpec, key *IdempotencyKey) (string, error) {
	if key.Text == "" {
		return "", input.Invalid(key.Field, "", "must not be empty", "use a new UUID for each call, and the same one to repeat the call")
	}
	if err := input.Text(key.Field, key.Text, maxIdempotencyKey); err != nil {
		return "", err
	}
	if w, ok := d.Backend.View().Workflow(t, spec.GetWorkflow()); ok {
		spec.Workflow = w.Name // the scope of the key must not depend on how the caller spells the name
	}
	owner := spec.GetWorkflow() + "\x00" + key.StickyKey
	if spec.GetUser() != "" { // otherwise, a user could get the result of another one, or block a backend's key
		owner += "\x00" + spec.GetUser()
	}
	scope := sha256.Sum256([]byte(owner))
	prefix := fmt.Sprintf("call/%x/", scope[:12])
	var storedForms []string
	for _, text := range append(slices.Clip(key.Spellings), key.Text) {
		storedForms = append(storedForms, prefix+text)
	}
	storedForms = slices.Compact(storedForms)
	spec.CallerKey, spec.CallerKeyTtl = prefix+key.Text, int64(key.TTL)
	// A repeated call needs no log entry, so it also succeeds while the cluster refuses new runs.
	holder, err := findKeyHolder(ctx, d, t, storedForms)
	if holder == "" && err == nil && key.ErrorIfNew != nil { // another node may have started the first call, and only the leader knows
		if err = d.WaitUpToDate(ctx); err == nil {
			holder, err = findKeyHolder(ctx, d, t, storedForms)
		}
	}
	if err != nil {
		return "", err
	}
	if holder != "" {
		return string(holder), checkRepeatedCall(ctx, d, t, key, holder, spec.GetInput())
	}
	if key.ErrorIfNew != nil {
		return "", key.ErrorIfNew
	}
	id, err := d.Trigger(ctx, t, spec)
	if taken, ok := errors.AsType[*apierror.CollisionError](err); ok {
		// The run can also have met the workflow's own idempotency key, which is an error.
		holder = state.RunID(taken.Collisions[0].HolderRunID)
		if x, ok := d.Backend.View().IdempotencyRecord(t, spec.GetCallerKey()); ok && x.Run == holder {
			return string(holder), checkRepeatedCall(ctx, d, t, key, holder, spec.GetInput())
		}
	}
	return id, err
}

// findKeyHolder returns the run that holds the first of keys that is in use. It returns "" if this node knows of none.
func findKeyHolder(ctx context.Context, d *call.Cluster, t state.TenantID, keys []string) (state.RunID, error) {
	find := func(view state.View) state.RunID {
		for _, key := range keys {
			if x, ok := view.IdempotencyRecord(t, key); ok {
				return x.Run
			}
		}
		return ""
	}
	if find(d.Backend.View()) == "" {
		return "", nil
	}
	if err := d.WaitUpToDate(ctx); err != nil { // the key may have been released through another node
		return "", err
	}
	return find(clusterapi.ViewNow(d.Backend)), nil
}

// checkRepeatedCall returns an error unless the run that holds the key has the given input.
func checkRepeatedCall(ctx context.Context, d *call.Cluster, t state.TenantID, key *IdempotencyKey, holder state.RunID, in []byte) error {
	conflict := func(want, hint string) error {
		return &fsm.Refusal{Code: fsm.CodeConflict, Field: key.Field, Got: input.Clean(input.Cut(key.Text, maxKeyInError)), Want: want, Hint: hint}
	}
	view, run, err := d.Run(ctx, t, "run", holder)
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeNotFound {
		return conflict("an earlier call with this key has started run "+string(holder)+", but no node that answers has its result",
			"use a new key only if the call should run again")
	}
	if err != nil {
		return err
	}
	if !HasInput(view, run, in, key.StickyKey != "") {
		return conflict("an earlier call with this key had another input, and has started run "+string(holder), "use a new key for each new call")
	}
	return nil
}

// HasInput reports whether a run was started with the input in, also if only a digest of its input is stored.
func HasInput(view state.View, run *state.Run, in []byte, isMethod bool) bool {
	if view.MustTaskRun(run.Tasks[0]).LacksContents() {
		in = callinput.Digest(string(run.ID), in)
	}
	return callinput.Equal(run.Input, in, isMethod)
}

// findReplacedCall returns the call that an earlier attempt of the parent has made at the position of spec, if spec has a new
// child key. It ignores failed calls that a retry starts anew, and calls that have left the memory.
func findReplacedCall(v state.View, tenant state.TenantID, spec *limpetv1.RunSpec) *state.Run {
	if spec.GetChildKey() == "" {
		return nil
	}
	parent, ok := v.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	if !ok || !mayHaveEarlierCalls(v, parent) || parent.Tenant != tenant || len(v.ChildRunsWithKey(parent.ID, spec.GetChildKey())) > 0 {
		return nil
	}
	if flow, ok := v.Workflow(tenant, spec.GetWorkflow()); !ok || !v.MustVersion(flow.Latest).IsMethod() {
		return nil
	}
	r := v.NextChildRun(parent.ID, "")
	for examined := 0; r != nil && examined < maxComparedChildren; examined++ {
		if r.ChildIndex == spec.GetChildIndex() && r.Tenant == tenant && r.CreatedWall <= parent.AssignedWall {
			if kept, _ := v.ChildRun(r.ChildKey); kept == r.ID && v.IsCall(v.MustTaskRun(r.Tasks[0])) {
				return r
			}
		}
		r = v.NextChildRun(parent.ID, r.ID)
	}
	return nil
}

// mayHaveEarlierCalls is also true in the first attempt of a timer's try or of a continued call, because these take over the calls of another run.
func mayHaveEarlierCalls(v state.View, t *state.TaskRun) bool {
	r := v.MustRun(t.Run)
	return t.Attempt > 0 || r.IsTimerCall() || r.Continuation != nil
}

// adoptIfReordered gives spec the child key of the earlier call, which can be nil, if their inputs differ only in the order of
// members. TypeScript's child keys depend on this order. With identical inputs, the caller has chosen another key on purpose.
func adoptIfReordered(v state.View, spec *limpetv1.RunSpec, earlier *state.Run) {
	if earlier == nil || earlier.Key != "" || v.MustVersion(earlier.Version).Name != spec.GetWorkflow() {
		return
	}
	if !bytes.Equal(earlier.Input, spec.GetInput()) && callinput.Equal(earlier.Input, spec.GetInput(), false) {
		spec.ChildKey = earlier.GivenChildKey()
	}
}

// warnOfChangedCall is called after the trigger of spec. If that has started a call in the place of the earlier call, which can
// be nil, it adds a line to the log of their parent, and so to the log of its key.
func warnOfChangedCall(ctx context.Context, d *call.Cluster, spec *limpetv1.RunSpec, earlier *state.Run) {
	if earlier == nil {
		return
	}
	view, parent := d.Backend.View(), spec.GetParentTaskRunId()
	child, isNew := view.Run(state.RunID(spec.GetRunId()))
	if !isNew || !child.UsesKey() {
		return
	}
	warnInLog(ctx, d, child.Tenant, parent, fmt.Sprintf("the method, key or argument of a call differs from an earlier attempt's, so both can take effect: "+
		"%s instead of %s. To get the earlier result, use the same order, key and argument in each attempt", describeCall(view, child), describeCall(view, earlier)))
}

// warnInLog adds a warning to the log of a task run. It ignores errors, because a lost warning must not fail the request that it is about.
func warnInLog(ctx context.Context, d *call.Cluster, tenant state.TenantID, task, message string) {
	line := &limpetv1.LogLine{TaskRunId: task, Attempt: call.UnnumberedAttempt, Wall: time.Now().UnixNano(), Level: "WARN", Message: message}
	by := call.CallerForTaskRun(ctx, d.Backend.View(), task)
	_, _ = d.Propose(ctx, "store a warning for task run "+task, &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{
		PutLogs: &limpetv1.PutLogs{TenantId: string(tenant), Lines: []*limpetv1.LogLine{line}, Token: by.Token, Incarnation: by.Incarnation},
	}})
}

func describeCall(v state.View, r *state.Run) string {
	return fmt.Sprintf("%s of the key %q (run %s)", runfilter.WorkflowName(v, r.Workflow, r.Version), r.Sticky.ID.Key(), r.ID)
}
