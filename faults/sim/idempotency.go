package sim

import (
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// randomKey returns one of three idempotency keys, so that clients often use the same key.
func (w *world) randomKey() string { return fmt.Sprintf("k%d", w.randomIndex(3)) }

// idempotencyKeyOf returns the idempotency key that the metadata of a run contains.
func idempotencyKeyOf(metadata []byte) string {
	var said struct{ Key string }
	_ = json.Unmarshal(metadata, &said) // without metadata, the key is empty, and the checker treats it like any other key
	return said.Key
}

// triggerRepeatedly triggers several runs with the same idempotency key: some in the same call, some while the previous
// run is in progress, and some after it has ended. Before that, it triggers a run with a unique key, and releases this
// key.
func (w *world) triggerRepeatedly(host, workflow string) {
	own := w.uuid()
	if _, ok := w.clients.trigger(w.ctx, host, &limpetv1.RunSpec{Workflow: workflow, Metadata: []byte(`{"by":"sim","key":"` + own + `"}`)}); ok {
		w.proposeForOperator(host, history.OpReleaseKey, &limpetv1.Command{Kind: &limpetv1.Command_ReleaseKey{ReleaseKey: &limpetv1.ReleaseKey{TenantId: tenant, Key: own, Actor: "sim"}}})
	}
	spec := &limpetv1.RunSpec{Workflow: workflow, Metadata: []byte(`{"by":"sim","key":"` + w.randomKey() + `"}`)}
	for range 4 {
		want := []*limpetv1.RunSpec{spec}
		if w.chance(0.5) {
			want = append(want, proto.CloneOf(spec))
		}
		if run, ok := w.clients.trigger(w.ctx, host, want...); ok && w.chance(0.5) {
			_ = w.clients.waitForResult(w.ctx, host, run)
		} else if sleep(w.ctx, w.drawDurationBetween(100*time.Millisecond, 1500*time.Millisecond)) != nil {
			return
		}
	}
}

// recordKey records a new run if its caller or its workflow uses idempotency keys.
func (d *entryDiff) recordKey(r *state.Run) {
	var call classInput
	if json.Unmarshal(r.Input, &call) == nil && call.Once != "" {
		d.begins = append(d.begins, history.Event{Kind: history.KeyAcquired, Run: string(r.ID), Call: call.Once, Since: time.Duration(r.CreatedAt), Limit: callerKeyTTL})
	}
	v, ok := d.view.Version(r.Version)
	if !ok || v.Idempotency == nil {
		return
	}
	e := history.Event{
		Kind: history.KeyAcquired, Run: string(r.ID), Call: idempotencyKeyOf(r.Metadata), Status: r.Status.String(), Since: time.Duration(r.CreatedAt), Limit: v.Idempotency.TTL, Cause: "TTL",
	}
	if v.Idempotency.WhileLive {
		e.Cause = check.KeyUntilEnd
	}
	d.begins = append(d.begins, e)
}
