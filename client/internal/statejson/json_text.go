package statejson

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

// The functions in this file need valid JSON without white space. Their results share the memory of the text.

// MembersOf returns the members of a JSON object.
func MembersOf(object string) Fields { return pairUp(jsontext.Split(object)) }

func pairUp(namesAndValues []string) Fields {
	members := Fields{}
	for pair := range slices.Chunk(namesAndValues, 2) {
		members[unquote(pair[0])] = pair[1]
	}
	return members
}

func unquote(text string) (plain string) {
	if !strings.Contains(text, `\`) {
		return text[1 : len(text)-1]
	}
	_ = json.Unmarshal([]byte(text), &plain) // the text is valid
	return plain
}

// ObjectOf reverses MembersOf, and sorts the members by name.
func ObjectOf(members Fields) string {
	out := []byte("{")
	for i, name := range slices.Sorted(maps.Keys(members)) {
		out = append(appendName(out, i, name), members[name]...)
	}
	return string(out) + "}"
}
