// Package label defines the labels of workers, and the wishes of tasks and runs for labels.
package label

import (
	"slices"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Label is a label of a worker. Its value is either a text or a number.
type Label struct {
	Key      string
	IsNumber bool
	Text     string
	Number   int64
}

// Fields implements codec.Object.
func (l *Label) Fields(c *codec.Codec) {
	codec.Str(c, 1, &l.Key)
	codec.Flag(c, 2, &l.IsNumber)
	codec.Str(c, 3, &l.Text)
	codec.Num(c, 4, &l.Number)
}

// Value returns the value as text.
func (l *Label) Value() string {
	if l.IsNumber {
		return strconv.FormatInt(l.Number, 10)
	}
	return l.Text
}

// Wish is a condition for a label of the worker. A task or the trigger of a run can contain it. A worker that doesn't
// meet a required wish can't run the task. Other wishes only make a worker preferable.
type Wish struct {
	Label      Label // the key, and the value to compare with
	Comparator limpetv1.Comparator
	// Required excludes all workers that don't meet the wish.
	Required bool
	// Weight is added to the score of workers that meet the wish. It is 100 unless the task sets another weight.
	Weight int32
}

// Fields implements codec.Object.
func (w *Wish) Fields(c *codec.Codec) {
	codec.Sub(c, 1, &w.Label)
	codec.Num(c, 2, &w.Comparator)
	codec.Flag(c, 3, &w.Required)
	codec.Num(c, 4, &w.Weight)
}

// IsMetBy reports whether labels, which must be sorted by key, meet the wish. A text never equals a number. Texts support
// only the comparators for equal and not equal.
func (w *Wish) IsMetBy(labels []Label) bool {
	i, ok := slices.BinarySearchFunc(labels, w.Label.Key, func(l Label, key string) int { return strings.Compare(l.Key, key) })
	if ok {
		return w.isMetBy(&labels[i])
	}
	return w.Comparator == limpetv1.Comparator_COMPARATOR_NOT_EQUAL
}

func (w *Wish) isMetBy(have *Label) bool {
	if have.IsNumber != w.Label.IsNumber {
		return w.Comparator == limpetv1.Comparator_COMPARATOR_NOT_EQUAL
	}
	if !have.IsNumber {
		if have.Text == w.Label.Text {
			return w.Comparator == limpetv1.Comparator_COMPARATOR_EQUAL
		}
		return w.Comparator == limpetv1.Comparator_COMPARATOR_NOT_EQUAL
	}
	a, b := have.Number, w.Label.Number
	switch w.Comparator {
	case limpetv1.Comparator_COMPARATOR_EQUAL:
		return a == b
	case limpetv1.Comparator_COMPARATOR_NOT_EQUAL:
		return a != b
	case limpetv1.Comparator_COMPARATOR_GREATER:
		return a > b
	case limpetv1.Comparator_COMPARATOR_GREATER_OR_EQUAL:
		return a >= b
	case limpetv1.Comparator_COMPARATOR_LESS:
		return a < b
	case limpetv1.Comparator_COMPARATOR_LESS_OR_EQUAL:
		return a <= b
	}
	return false
}

func parseLabel(x *limpetv1.Label) Label {
	return Label{Key: x.GetKey(), IsNumber: x.GetIsNumber(), Text: x.GetText(), Number: x.GetNumber()}
}

// All converts the labels of a worker from their protobuf messages, and sorts them by key.
func All(in []*limpetv1.Label) []Label {
	var out []Label
	for _, x := range in {
		out = append(out, parseLabel(x))
	}
	slices.SortStableFunc(out, func(a, b Label) int { return strings.Compare(a.Key, b.Key) })
	return out
}

// Encode converts wishes to their protobuf messages.
func Encode(in []Wish) []*limpetv1.LabelWish {
	var out []*limpetv1.LabelWish
	for i := range in {
		w := &in[i]
		l := &limpetv1.Label{Key: w.Label.Key, IsNumber: w.Label.IsNumber, Text: w.Label.Text, Number: w.Label.Number}
		out = append(out, &limpetv1.LabelWish{Label: l, Comparator: w.Comparator, Required: w.Required, Weight: w.Weight})
	}
	return out
}

// Wishes converts the wishes of a task or a run from their protobuf messages.
func Wishes(in []*limpetv1.LabelWish) []Wish {
	var out []Wish
	for _, x := range in {
		out = append(out, Wish{
			Label: parseLabel(x.GetLabel()), Comparator: x.GetComparator(), Required: x.GetRequired(), Weight: x.GetWeight(),
		})
	}
	return out
}
