package keystate

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/jsontext"
)

// The functions in this file need valid JSON without white space. Their results share the memory of the text.

func membersOf(object string) Fields {
	members := Fields{}
	for pair := range slices.Chunk(jsontext.Split(object), 2) {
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

// keepUnknownMembers returns the value changed together with the members that only stored has. seen is stored as this program
// reads it. An item of a list has no name, so it keeps its unknown members only if it is unchanged.
func keepUnknownMembers(stored, seen, changed string) string {
	if stored == "" || seen == "" || stored == seen || stored[0] != seen[0] || stored[0] != changed[0] {
		return changed
	}
	switch stored[0] {
	case '{':
		old, known, members := membersOf(stored), membersOf(seen), membersOf(changed)
		for name, text := range old {
			if value, exists := members[name]; exists {
				members[name] = keepUnknownMembers(text, known[name], value)
			} else if known[name] == "" {
				members[name] = text
			}
		}
		out := []byte("{")
		for i, name := range slices.Sorted(maps.Keys(members)) {
			out = append(appendName(out, i, name), members[name]...)
		}
		return string(out) + "}"
	case '[':
		old, known, items := jsontext.Split(stored), jsontext.Split(seen), jsontext.Split(changed)
		if len(old) != len(known) {
			return changed
		}
		originals := map[string][]string{}
		for i, item := range known {
			originals[item] = append(originals[item], old[i])
		}
		for i, item := range items {
			if same := originals[item]; len(same) > 0 {
				items[i], originals[item] = same[0], same[1:]
			}
		}
		return "[" + strings.Join(items, ",") + "]"
	}
	return changed
}
