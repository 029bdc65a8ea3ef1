package runfilter

import (
	"cmp"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// Describe returns the conditions by which a replay or retry can select runs, for the audit log.
func (f *Filter) Describe(v state.View) string {
	var words []string
	add := func(name, value string) {
		if value == "" {
			return
		}
		if value = input.Cut(value, maxDescribedValue); strings.ContainsAny(value, " \"\n") {
			value = strconv.Quote(value)
		}
		words = append(words, name+"="+value)
	}
	add("status", strings.Join(choice.Lower(choice.Names(f.Statuses)), ","))
	add("refused", string(f.Refusals))
	add("workflow", f.WorkflowName)
	var names []string
	for _, id := range f.Workflows {
		names = append(names, cmp.Or(WorkflowName(v, id, ""), string(id)))
	}
	add("workflow", strings.Join(names, ","))
	event := "started"
	if f.ByEnd {
		event = "ended"
	}
	if f.Since > 0 {
		add(event+"-since", time.Unix(0, f.Since).UTC().Format(time.RFC3339))
	}
	if f.Until != math.MaxInt64 {
		add(event+"-until", time.Unix(0, f.Until).UTC().Format(time.RFC3339))
	}
	add("group", f.Group)
	add("error", f.Error)
	add("worker", string(f.PinnedTo))
	add("parent", f.Parent)
	if f.StickyKey != "" {
		add("key", f.StickyKey.Name())
	}
	add("id", f.IDPrefix)
	var pairs []string
	for _, p := range f.Search.Pairs {
		pairs = append(pairs, p.Key+":"+p.Value)
	}
	add("label", strings.Join(pairs, ","))
	return cmp.Or(strings.Join(words, " "), "all finished runs")
}

// maxDescribedValue limits each value in the description of a filter, in bytes.
const maxDescribedValue = 200
