package sim

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Each worker has two labels: a text and a number.
const (
	labelZone    = "zone"
	labelSize    = "size"
	maxSizeLabel = 4
)

func zones() []string { return []string{"a", "b", "c"} }

// labels returns the labels of a worker, sorted by key.
func labels(zone string, size int64) []*limpetv1.Label {
	return []*limpetv1.Label{{Key: labelSize, IsNumber: true, Number: size}, {Key: labelZone, Text: zone}}
}

func newWish(l *limpetv1.Label, how limpetv1.Comparator, required bool, weight int32) *limpetv1.LabelWish {
	return &limpetv1.LabelWish{Label: l, Comparator: how, Required: required, Weight: weight}
}

// randomWishes returns a random requirement for the labels of workers. Sometimes, no worker has the label. The
// comparator "not equal" also accepts workers without the label.
func (w *world) randomWishes() []*limpetv1.LabelWish {
	l := labels(zones()[w.randomIndex(len(zones()))], int64(1+w.randomIndex(maxSizeLabel)))[w.randomIndex(2)]
	if w.chance(0.1) {
		l.Key = "site"
	}
	how := limpetv1.Comparator(w.randomIndex(len(limpetv1.Comparator_name)))
	return []*limpetv1.LabelWish{newWish(l, how, w.chance(0.6), int32(w.randomIndex(200)))}
}

// unmetLabel returns a label that is required and that the worker doesn't have, or "". It doesn't use the state
// machine's code, so that it can find errors there.
func unmetLabel(wishes []state.LabelWish, w *state.Worker) string {
	for _, x := range wishes {
		if !x.Required {
			continue
		}
		var have *state.Label
		for i := range w.Labels {
			if w.Labels[i].Key == x.Label.Key {
				have = &w.Labels[i]
			}
		}
		if !labelMatches(have, x.Label, x.Comparator) {
			return x.Label.Key
		}
	}
	return ""
}

func labelMatches(have *state.Label, want state.Label, how limpetv1.Comparator) bool {
	same := have != nil && have.IsNumber == want.IsNumber
	equal := same && have.Text == want.Text && have.Number == want.Number
	greater := same && want.IsNumber && have.Number > want.Number
	less := same && want.IsNumber && have.Number < want.Number
	return map[limpetv1.Comparator]bool{
		limpetv1.Comparator_COMPARATOR_EQUAL:            equal,
		limpetv1.Comparator_COMPARATOR_NOT_EQUAL:        !equal,
		limpetv1.Comparator_COMPARATOR_GREATER:          greater,
		limpetv1.Comparator_COMPARATOR_GREATER_OR_EQUAL: greater || (equal && want.IsNumber),
		limpetv1.Comparator_COMPARATOR_LESS:             less,
		limpetv1.Comparator_COMPARATOR_LESS_OR_EQUAL:    less || (equal && want.IsNumber),
	}[how]
}
