package rest

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

const (
	// defaultRows is the default number of rows in a list, and maxRows the maximum.
	defaultRows = 50
	maxRows     = 10_000
)

// query reads the parameters in the URL of a request. It stores the first error in err. After an error, the returned
// values have no meaning.
type query struct {
	values url.Values
	err    error
	// isList contains the names of the parameters that the handler has asked for, and whether it reads all their values.
	isList map[string]bool
	// warnings describe values that the handler has read, but that have no effect.
	warnings []string
}

// newQuery returns the parameters of a request.
func newQuery(r *http.Request) *query {
	if q, ok := r.Context().Value(queryKey{}).(*query); ok {
		return q
	}
	return parseQuery(r)
}

func parseQuery(r *http.Request) *query {
	values, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return &query{err: input.Invalid("query", r.URL.RawQuery, "must be a valid query: "+err.Error(), ""), isList: map[string]bool{}}
	}
	if isRubySDK(r) {
		extendUntil(values)
	}
	return &query{values: values, isList: map[string]bool{}}
}

func isRubySDK(r *http.Request) bool { return strings.HasSuffix(r.UserAgent(), "/ruby") }

// extendUntil moves the parameter until to the end of its second, if it has no fraction. The Ruby SDK sends the current
// time without its fraction, so its lists would miss the objects that were created in the current second.
func extendUntil(values url.Values) {
	if t, err := time.Parse(time.RFC3339, values.Get("until")); err == nil && t.Nanosecond() == 0 {
		values.Set("until", t.Add(time.Second-time.Nanosecond).Format(time.RFC3339Nano))
	}
}

func (q *query) addError(err error) {
	if q.err == nil {
		q.err = err
	}
}

func (q *query) text(name string) string {
	q.isList[name] = false
	return q.values.Get(name)
}

// list returns the values of a parameter that can be repeated, without empty ones.
func (q *query) list(name string) []string {
	q.isList[name] = true
	return slices.DeleteFunc(slices.Clone(q.values[name]), func(s string) bool { return s == "" })
}

// number returns the value of a parameter, which must be a whole number from lowest to highest. If the parameter is
// missing, it returns fallback.
func (q *query) number(name string, fallback, lowest, highest int) int {
	text := q.text(name)
	if text == "" {
		return fallback
	}
	n, err := input.Number(name, text, lowest, highest)
	q.addError(err)
	return n
}

// duration returns the value of a parameter, which must be a duration from shortest to longest. If the parameter is
// missing, it returns fallback.
func (q *query) duration(name string, fallback, shortest, longest time.Duration) time.Duration {
	text := q.text(name)
	if text == "" {
		return fallback
	}
	d, err := input.Duration(name, text)
	if err == nil && (d < shortest || d > longest) {
		err = input.Invalid(name, text, fmt.Sprintf("must be from %s to %gh", shortest, longest.Hours()), "")
	}
	q.addError(err)
	return d
}

// flag returns the value of a boolean parameter. If the parameter is missing, it returns fallback.
func (q *query) flag(name string, fallback bool) bool {
	text := q.text(name)
	if text == "" {
		return fallback
	}
	on, err := strconv.ParseBool(text)
	if err != nil {
		q.addError(input.Invalid(name, text, "must be true or false", ""))
	}
	return on
}

// oneOf returns the value of a parameter, which must be one of the given words, in capitals. If the parameter is
// missing, it returns the first word.
func (q *query) oneOf(name string, words ...string) string {
	text := q.text(name)
	if text == "" {
		return words[0]
	}
	if !slices.Contains(words, strings.ToUpper(text)) {
		q.addError(input.Invalid(name, text, "must be "+strings.Join(words, " or "), ""))
	}
	return strings.ToUpper(text)
}

// words returns the values of a parameter that can be repeated, in capitals. It warns about values that are not among
// the known words. They don't fail the request, because earlier releases accepted them.
func (q *query) words(name string, known ...string) []string {
	values := q.list(name)
	if i := slices.IndexFunc(values, func(v string) bool { return !slices.Contains(known, strings.ToUpper(v)) }); i >= 0 {
		q.warnings = append(q.warnings, fmt.Sprintf("the value %q of %s matches nothing; use %s", input.Cut(values[i], longestNameInWarning), name, choice.Or(known)))
	}
	for i := range values {
		values[i] = strings.ToUpper(values[i])
	}
	return values
}

// id returns the value of a parameter, which must be an ID, in lower case. If the parameter is missing, it returns "".
func (q *query) id(name string) string {
	text := q.text(name)
	if text == "" {
		return ""
	}
	id, err := input.ID(name, text)
	q.addError(err)
	return id
}

// rejectUnsupportedFilters reports an error if a request contains one of the given parameters. They are filters that Limpet
// doesn't support. If Limpet ignored them, the answer would contain rows that the client doesn't expect.
func (q *query) rejectUnsupportedFilters(names ...string) {
	for _, name := range names {
		if text := q.text(name); text != "" {
			q.addError(newRefusal(fsm.CodeUnsupported, name, text, "this filter is not supported", "omit it"))
		}
	}
}

// limitAndOffset reads the limit and the offset of a list. rows is the default limit.
func (q *query) limitAndOffset(rows int) (limit, offset int) {
	const most = 1 << 30
	return q.number("limit", rows, 1, maxRows), q.number("offset", 0, 0, most)
}

// newPagination returns the position of a page in a list with total rows.
func newPagination(limit, offset, total int) pagination {
	p := pagination{Current: offset/limit + 1, Pages: max(1, (total+limit-1)/limit)}
	p.Next = min(p.Current+1, max(p.Pages, p.Current))
	return p
}

// parseTime converts a time to Unix nanoseconds. If the text is empty, it returns fallback.
func parseTime(field, text string, fallback int64) (int64, error) {
	if text == "" {
		return fallback, nil
	}
	t, err := input.Time(field, text)
	return input.Nanos(t), err
}
