package say

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
)

// AllGuides returns the codes that have a guide.
func AllGuides() iter.Seq[cause.Code] { return maps.Keys(guides) }

// AllCallGuides returns the codes that have their own guide for calls.
func AllCallGuides() iter.Seq[cause.Code] { return maps.Keys(callGuides) }

// AllStored returns the codes that have a stored text, sorted.
func AllStored() []cause.Code { return slices.Sorted(maps.Keys(storedSentences)) }

// Known describes one code, for the list of all codes in the documentation.
type Known struct {
	Code    string
	Urgency Urgency
	About   string
}

// AllKnown returns all codes with a description, sorted by urgency and name.
func AllKnown() (out []Known) {
	for code, g := range guides { //det:ok they are sorted below
		if g.reasonsPageText != "" {
			out = append(out, Known{code.Name(), g.urgency, g.reasonsPageText})
		}
	}
	slices.SortFunc(out, func(a, b Known) int {
		return cmp.Or(cmp.Compare(a.Urgency.Rank(), b.Urgency.Rank()), cmp.Compare(a.Code, b.Code), cmp.Compare(a.About, b.About))
	})
	return out
}
