package transporttest

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// Row is an element of a list, decoded from JSON.
type Row map[string]any

// Text returns the member at a path such as "metadata.id" as text, or "" if the row has no such member.
func (r Row) Text(path string) string {
	var value any = map[string]any(r)
	for name := range strings.SplitSeq(path, ".") {
		object, _ := value.(map[string]any)
		if value = object[name]; value == nil {
			return ""
		}
	}
	return fmt.Sprint(value)
}

// Column returns the member at path of each row.
func Column(rows []Row, path string) []string {
	texts := make([]string, len(rows))
	for i, row := range rows {
		texts[i] = row.Text(path)
	}
	return texts
}

// Filter is a filter of a list, together with a simple implementation to compare the answers with.
type Filter struct {
	// Query contains the parameters of the filter, encoded as in a URL.
	Query string
	// Matches reports whether the filter must select a row of the whole list.
	Matches func(Row) bool
}

// Where returns a filter that must select the rows whose member at path has one of the values.
func Where(query, path string, values ...string) Filter {
	return Filter{query, func(r Row) bool { return slices.Contains(values, r.Text(path)) }}
}

// Select returns the rows that match the filter.
func (f Filter) Select(rows []Row) []Row {
	return slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return !f.Matches(r) })
}

// ParameterNames returns the names of the parameters in a query.
func ParameterNames(query string) []string {
	values, _ := url.ParseQuery(query) // the call with a malformed query fails the test
	return slices.Collect(maps.Keys(values))
}

// Pairs combines each two filters that have no parameter in common.
func Pairs(filters []Filter) (pairs []Filter) {
	for i, a := range filters {
		names := ParameterNames(a.Query)
		for _, b := range filters[i+1:] {
			if !slices.ContainsFunc(ParameterNames(b.Query), func(name string) bool { return slices.Contains(names, name) }) {
				pairs = append(pairs, Filter{a.Query + "&" + b.Query, func(r Row) bool { return a.Matches(r) && b.Matches(r) }})
			}
		}
	}
	return pairs
}
