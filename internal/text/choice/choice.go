// Package choice turns the list of a setting's allowed values into texts for flags, completion and errors.
//
// Each list stands once, beside the type of its values. TestCopiesOfListsAreComplete in cmd/limpet compares the lists
// with their copies in the dashboard, the description of the HTTP API and the documentation.
package choice

import (
	"fmt"
	"strings"
)

// Or joins names as in "a, b or c".
func Or[T ~string](names []T) string {
	var text strings.Builder
	for i, name := range names {
		switch {
		case i == 0:
		case i == len(names)-1:
			text.WriteString(" or ")
		default:
			text.WriteString(", ")
		}
		text.WriteString(string(name))
	}
	return text.String()
}

// Names returns the values as fmt prints them.
func Names[T any](values []T) []string {
	names := make([]string, len(values))
	for i, v := range values {
		names[i] = fmt.Sprint(v)
	}
	return names
}

// Lower returns a copy of the names in lower case.
func Lower(names []string) []string {
	lower := make([]string, len(names))
	for i, name := range names {
		lower[i] = strings.ToLower(name)
	}
	return lower
}

// EnumNames returns the names of a protobuf enum's values 1, 2 and so on, up to the first unused number. byNumber is the
// generated map, such as OnLost_name. The value 0 must have a name like ON_LOST_UNSET: its last word is dropped, and the
// rest is the prefix that EnumNames removes from the other names.
func EnumNames(byNumber map[int32]string) (names []string) {
	prefix := byNumber[0][:strings.LastIndex(byNumber[0], "_")+1]
	for number := int32(1); byNumber[number] != ""; number++ {
		names = append(names, strings.TrimPrefix(byNumber[number], prefix))
	}
	return names
}
