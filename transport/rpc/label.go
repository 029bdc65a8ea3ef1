package rpc

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// defaultLabelWeight is the weight of a label that a task asks for without a weight. A worker's score is the sum of the
// weights of the labels that match.
const defaultLabelWeight = 100

// convertWorkerLabels converts the labels of a worker and sorts them by key.
func convertWorkerLabels(field string, in map[string]*compat.WorkerLabels) ([]*limpetv1.Label, error) {
	out := make([]*limpetv1.Label, 0, len(in))
	for _, key := range slices.Sorted(maps.Keys(in)) {
		l, err := convertLabel(field, key, in[key].StrValue, in[key].IntValue)
		if err != nil {
			return nil, err
		}
		out = append(out, l)
	}
	return out, nil
}

// convertDesiredLabels converts the worker labels that a task or a run asks for, and sorts them by key.
func convertDesiredLabels(field string, in map[string]*compatv1.DesiredWorkerLabels) ([]*limpetv1.LabelWish, error) {
	out := make([]*limpetv1.LabelWish, 0, len(in))
	for _, key := range slices.Sorted(maps.Keys(in)) {
		w := in[key]
		if key == "" || (w.StrValue == nil && w.IntValue == nil && !w.GetRequired()) {
			continue // ignore labels without a key, and optional labels without a value
		}
		l, err := convertLabel(field, key, w.StrValue, w.IntValue)
		if err != nil {
			return nil, err
		}
		at := fmt.Sprintf("%s[%q]", field, key)
		comparator, err := checkEnum(at+".comparator", w.GetComparator(), compatv1.WorkerLabelComparator_name)
		if err != nil {
			return nil, err
		}
		weight := int32(defaultLabelWeight)
		if w.Weight != nil {
			weight = w.GetWeight()
		}
		out = append(out, &limpetv1.LabelWish{
			Label: l, Comparator: limpetv1.Comparator(comparator), Required: w.GetRequired(), Weight: weight,
		})
	}
	return out, nil
}

func convertLabel(field, key string, text *string, number *int32) (*limpetv1.Label, error) {
	if err := input.Name(field+" key", key); err != nil {
		return nil, err
	}
	switch {
	case text != nil && number != nil:
		return nil, input.Invalid(fmt.Sprintf("%s[%q]", field, key), *text+", "+itoa(*number), "must be a string or a number, not both", "")
	case number != nil:
		return &limpetv1.Label{Key: key, IsNumber: true, Number: int64(*number)}, nil
	case text != nil:
		return &limpetv1.Label{Key: key, Text: *text}, input.Text(fmt.Sprintf("%s[%q]", field, key), *text, input.MaxText)
	default:
		return nil, input.Invalid(fmt.Sprintf("%s[%q]", field, key), "", "must have a string or a number", "")
	}
}

// convertSlotRequests converts a map from slot types to numbers of slots, and sorts the result by type. It omits types with 0
// slots.
func convertSlotRequests(field string, in map[string]int32) ([]*limpetv1.SlotRequest, error) {
	var out []*limpetv1.SlotRequest
	for _, kind := range slices.Sorted(maps.Keys(in)) {
		units := in[kind]
		if err := input.Name(field+" key", kind); err != nil {
			return nil, err
		}
		if err := input.NotNegative(fmt.Sprintf("%s[%q]", field, kind), units); err != nil {
			return nil, err
		}
		if units > 0 {
			out = append(out, &limpetv1.SlotRequest{Type: kind, Units: units})
		}
	}
	return out, nil
}

// UpsertWorkerLabels sets the given labels of a worker. Its other labels stay as they are.
func (d *dispatcherService) UpsertWorkerLabels(ctx context.Context, r *compat.UpsertWorkerLabelsRequest) (*compat.UpsertWorkerLabelsResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	labels, err := convertWorkerLabels("labels", r.GetLabels())
	if err != nil {
		return nil, err
	}
	err = d.checkKeyLabels(ctx, labels, func(v state.View) *state.Worker { return relabelledWorker(v, t, state.WorkerID(id), labels) })
	if err != nil {
		return nil, err
	}
	if err := d.checkIdentityLabels(ctx, t, state.WorkerID(id), labels); err != nil {
		return nil, err
	}
	by := call.CallerForWorker(ctx, d.cfg.Backend.View(), id)
	_, err = d.cluster.Propose(ctx, "label worker "+id, &limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{
		PutWorkerLabels: &limpetv1.PutWorkerLabels{TenantId: string(t), WorkerId: id, Labels: labels, Token: by.Token, Incarnation: by.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	return &compat.UpsertWorkerLabelsResponse{TenantId: string(t), WorkerId: id}, nil
}

// checkIdentityLabels refuses a new label that would change the identity or the generation of a worker. The cluster reads
// both only when the worker registers.
func (d *dispatcherService) checkIdentityLabels(ctx context.Context, t state.TenantID, id state.WorkerID, labels []*limpetv1.Label) error {
	for _, l := range labels {
		if l.GetKey() != limpetv1.LabelIdentity && l.GetKey() != limpetv1.LabelGeneration {
			continue
		}
		if err := d.cluster.WaitUpToDate(ctx); err != nil { // the worker may have registered at another node
			return err
		}
		w, ok := d.cfg.Backend.View().Worker(id)
		if !ok || w.Tenant != t {
			return nil // the state machine refuses the command
		}
		registered := map[string]string{limpetv1.LabelIdentity: w.Identity, limpetv1.LabelGeneration: w.Generation}[l.GetKey()]
		if text := labelText(l); text != registered {
			return input.Invalid("labels."+l.GetKey(), text, fmt.Sprintf("counts only at the registration, so it must stay %q", registered),
				"stop the worker, and create a new one with this label")
		}
	}
	return nil
}

func labelText(l *limpetv1.Label) string {
	return (&state.Label{IsNumber: l.GetIsNumber(), Text: l.GetText(), Number: l.GetNumber()}).Value()
}
