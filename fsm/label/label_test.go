package label

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// The test tries each comparator with texts, numbers and a missing label.
func TestComparators(t *testing.T) {
	text := func(s string) *limpetv1.Label { return &limpetv1.Label{Key: "k", Text: s} }
	number := func(n int64) *limpetv1.Label { return &limpetv1.Label{Key: "k", IsNumber: true, Number: n} }
	have := []*limpetv1.Label{nil, text("4"), text("5"), text("6"), number(4), number(5), number(6)}
	for _, c := range []struct {
		comparator limpetv1.Comparator
		text       string // expected results of a wish for the text 5: + for each label in have that meets it, and - for each other
		number     string // the same for a wish for the number 5
	}{
		{limpetv1.Comparator_COMPARATOR_EQUAL, "- -+- ---", "- --- -+-"},
		{limpetv1.Comparator_COMPARATOR_NOT_EQUAL, "+ +-+ +++", "+ +++ +-+"},
		{limpetv1.Comparator_COMPARATOR_GREATER, "- --- ---", "- --- --+"},
		{limpetv1.Comparator_COMPARATOR_GREATER_OR_EQUAL, "- --- ---", "- --- -++"},
		{limpetv1.Comparator_COMPARATOR_LESS, "- --- ---", "- --- +--"},
		{limpetv1.Comparator_COMPARATOR_LESS_OR_EQUAL, "- --- ---", "- --- ++-"},
		{99, "- --- ---", "- --- ---"},
	} {
		for wished, want := range map[*limpetv1.Label]string{text("5"): c.text, number(5): c.number} {
			wish := Wishes([]*limpetv1.LabelWish{{Label: wished, Comparator: c.comparator}})[0]
			want = strings.ReplaceAll(want, " ", "")
			for i, h := range have {
				labels := []*limpetv1.Label{{Key: "z", Text: "5"}, {Key: "a", Text: "5"}} // other keys must not matter
				if h != nil {
					labels = append(labels, h)
				}
				if got := wish.IsMetBy(All(labels)); got != (want[i] == '+') {
					t.Errorf("wish %s %s, worker with label %v: Holds() = %t, want the opposite", c.comparator, wish.Label.Value(), h, got)
				}
			}
		}
	}
}

func TestAllSortsLabels(t *testing.T) {
	var in []*limpetv1.Label
	for i := range 20 {
		in = append(in, &limpetv1.Label{Key: fmt.Sprint(i * 7 % 20), Text: "yes"})
	}
	labels := All(in)
	for _, l := range in {
		if w := (Wish{Label: Label{Key: l.GetKey(), Text: "yes"}}); !w.IsMetBy(labels) {
			t.Errorf("label %s not found", l.GetKey())
		}
	}
}

// Wishes must keep all fields, and Value must return numbers in decimal.
func TestWishesKeepAllFields(t *testing.T) {
	in := []*limpetv1.LabelWish{
		{Label: &limpetv1.Label{Key: "gpu", Text: "yes"}, Required: true, Weight: 7},
		{Label: &limpetv1.Label{Key: "cores", IsNumber: true, Number: -8}, Comparator: limpetv1.Comparator_COMPARATOR_LESS},
	}
	want := []Wish{
		{Label: Label{Key: "gpu", Text: "yes"}, Required: true, Weight: 7},
		{Label: Label{Key: "cores", IsNumber: true, Number: -8}, Comparator: limpetv1.Comparator_COMPARATOR_LESS},
	}
	got := Wishes(in)
	if !slices.Equal(got, want) {
		t.Errorf("got wishes %+v, want %+v", got, want)
	}
	if a, b := got[0].Label.Value(), got[1].Label.Value(); a != "yes" || b != "-8" {
		t.Errorf("got values %q and %q, want yes and -8", a, b)
	}
}

func TestWishEncoding(t *testing.T) {
	want := Wish{Label: Label{Key: "k", IsNumber: true, Text: "t", Number: 5}, Comparator: limpetv1.Comparator_COMPARATOR_LESS, Required: true, Weight: 7}
	var got Wish
	if err := codec.Decode(codec.Encode(nil, &want), &got); err != nil || got != want {
		t.Errorf("after encoding and decoding: got %+v, want %+v (%v)", got, want, err)
	}
}

// If a key occurs twice, the first label counts.
func TestFirstLabelWithKeyCounts(t *testing.T) {
	labels := All([]*limpetv1.Label{{Key: "b"}, {Key: "a", Text: "first"}, {Key: "a", Text: "second"}, {Key: "a", Text: "third"}})
	for text, want := range map[string]bool{"first": true, "second": false, "third": false} {
		if w := (Wish{Label: Label{Key: "a", Text: text}}); w.IsMetBy(labels) != want {
			t.Errorf("wish for the %s value: Holds() = %t", text, !want)
		}
	}
}
