package trigger

import "strings"

// wildcard matches any number of characters, including none.
const wildcard = "*"

// IsKeyPattern reports whether a trigger can match more than one key.
func IsKeyPattern(trigger string) bool { return strings.Contains(trigger, wildcard) }

// MatchesKey reports whether a trigger matches the key of an event. It is case-sensitive, and only * has a special
// meaning. The time grows with the sum of both lengths.
func MatchesKey(trigger, key string) bool {
	first, rest, ok := strings.Cut(trigger, wildcard)
	if !ok {
		return trigger == key
	}
	key, found := strings.CutPrefix(key, first)
	for found {
		var part string
		if part, rest, ok = strings.Cut(rest, wildcard); !ok {
			return strings.HasSuffix(key, part)
		}
		// It is enough to search for the first occurrence of part, because a * follows part in the trigger.
		_, key, found = strings.Cut(key, part)
	}
	return false
}
