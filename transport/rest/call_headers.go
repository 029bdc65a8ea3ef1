package rest

import (
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/transport/class"
)

// listMember matches a member of a header with a list. Commas in quoted strings separate nothing. A string without its
// last quote runs to the end, because a search for the end of each such string would take quadratic time.
var listMember = regexp.MustCompile(`(?:"(?:[^"\\]|\\.)*"?|[^,"])+`)

// prefersEvents reports whether the header Accept gives server-sent events a higher weight than JSON. With equal weights,
// events win only if the header names their type.
func prefersEvents(r *http.Request) bool {
	accept := strings.Join(r.Header.Values("Accept"), ",")
	if accept == "" || accept == "*/*" || accept == "application/json" { // the usual values need no parser
		return false
	}
	weights := map[string]float64{}
	for _, member := range listMember.FindAllString(accept, -1) {
		name, parameters, err := mime.ParseMediaType(member)
		if err != nil {
			continue
		}
		weight, err := strconv.ParseFloat(parameters["q"], 64)
		if err != nil {
			weight = 1
		}
		weights[name] = max(weights[name], weight)
	}
	// The most specific range decides (RFC 9110, section 12.5.1).
	weightOf := func(ranges ...string) float64 {
		for _, name := range ranges {
			if weight, ok := weights[name]; ok {
				return weight
			}
		}
		return 0
	}
	events, json := weightOf(eventStreamType, "text/*", "*/*"), weightOf("application/json", "application/*", "*/*")
	winsTie := events == json && weights[eventStreamType] > 0
	return events > json || winsTie
}

// structuredString matches a string of a structured field with optional parameters (RFC 8941). Its group is the text
// between the quotes.
var structuredString = regexp.MustCompile(`^"((?:[^"\\]|\\["\\])*)"(?:; *[a-z*][a-z0-9_.*-]*(?:=(?:"(?:[^"\\]|\\["\\])*"|[^\s",;]+))?)*$`)

// parseIdempotencyKey returns the key in the value of the header Idempotency-Key. The standard form is a quoted string, but
// most clients send the bare text. Both forms name the same key.
func parseIdempotencyKey(value string) class.IdempotencyKey {
	text := value
	if match := structuredString.FindStringSubmatch(value); match != nil {
		text = strings.ReplaceAll(strings.ReplaceAll(match[1], `\"`, `"`), `\\`, `\`)
	}
	quoted := `"` + strings.ReplaceAll(strings.ReplaceAll(text, `\`, `\\`), `"`, `\"`) + `"`
	if structuredString.MatchString(text) { // without its quotes, this text would be the spelling of another key
		text = quoted
	}
	return class.IdempotencyKey{Field: idempotencyHeader, Text: text, Spellings: slices.Compact([]string{value, quoted})}
}
