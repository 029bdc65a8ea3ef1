package class

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/callinput"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// DefaultIdempotencyTTL is only an hour, because all keys are in the memory of every node.
	DefaultIdempotencyTTL = time.Hour
	maxIdempotencyKey     = 255 // bytes
	maxKeyInError         = 200 // bytes
)

// IdempotencyKey is the key with which a caller makes a call safe to repeat.
type IdempotencyKey struct {
	// Field names the header or field in errors, and Text is its value.
	Field, Text string
	// Spellings lists header values that mean Text, beginning with the caller's value. Release 0.1.0 stores and
	// compares such values unchanged.
	Spellings []string
	// StickyKey is empty unless a method is called. It belongs to the scope of the key, like the workflow, so that two
	// conversations can number their messages independently.
	StickyKey string
	TTL       time.Duration
	// ErrorIfNew refuses the call, unless it is nil or the call is a repeat.
	ErrorIfNew error
}

// StartOnce starts a run, or returns the run of an earlier call with the same key. spec must have the exact name of its
// workflow.
func StartOnce(ctx context.Context, d *call.Cluster, t state.TenantID, spec *limpetv1.RunSpec, key IdempotencyKey) (state.RunID, error) {
	if key.Text == "" {
		return "", input.Invalid(key.Field, "", "must not be empty", "use a new UUID for each call, and the same one to repeat the call")
	}
	if err := input.Text(key.Field, key.Text, maxIdempotencyKey); err != nil {
		return "", err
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
	if !d.Backend.View().Has(feature.QuotedCallerKeys) && len(storedForms[0]) <= fsm.MaxKey {
		spec.CallerKey = storedForms[0] // the caller may repeat the call at a node of release 0.1.0
	}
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
		return holder, checkRepeatedCall(ctx, d, t, key, holder, spec.GetInput())
	}
	if key.ErrorIfNew != nil {
		return "", key.ErrorIfNew
	}
	id, err := d.Trigger(ctx, t, spec)
	if taken, ok := errors.AsType[*apierror.CollisionError](err); ok {
		// The run can also have met the workflow's own idempotency key, which is an error.
		holder = state.RunID(taken.Collisions[0].HolderRunID)
		if x, ok := d.Backend.View().KeyHold(t, spec.GetCallerKey()); ok && x.Run == holder {
			return holder, checkRepeatedCall(ctx, d, t, key, holder, spec.GetInput())
		}
	}
	return state.RunID(id), err
}

// findKeyHolder returns the run that holds the first of keys that is in use. It returns "" if this node knows of none.
func findKeyHolder(ctx context.Context, d *call.Cluster, t state.TenantID, keys []string) (state.RunID, error) {
	find := func(view state.View) state.RunID {
		for _, key := range keys {
			if x, ok := view.KeyHold(t, key); ok {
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
func checkRepeatedCall(ctx context.Context, d *call.Cluster, t state.TenantID, key IdempotencyKey, holder state.RunID, in []byte) error {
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
	if view.MustTaskRun(run.Tasks[0]).LacksContents() {
		in = callinput.Digest(string(run.ID), in)
	}
	if !callinput.Equal(run.Input, in, key.StickyKey != "") {
		return conflict("an earlier call with this key had another input, and has started run "+string(holder), "use a new key for each new call")
	}
	return nil
}
