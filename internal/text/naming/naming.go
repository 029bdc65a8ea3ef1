// Package naming normalizes the names of workflows, tasks and actions.
package naming

import (
	"strings"

	"golang.org/x/text/cases"
	"golang.org/x/text/language"
)

// Fold returns a name in lower case. Two names are the same if Fold returns the same text for both. The SDKs send names
// that they have converted with toLowerCase in JavaScript or lower in Python. Both follow special rules of Unicode, for
// example for a sigma at the end of a word, but [strings.ToLower] does not. So Fold follows these rules too.
func Fold(name string) string {
	for i := range len(name) {
		if name[i] >= 0x80 {
			return cases.Lower(language.Und).String(name)
		}
	}
	return strings.ToLower(name)
}

// Action returns the name by which workers know a task of a workflow. Like the SDKs, it converts
// both parts separately, because a colon does not end a word.
func Action(workflow, task string) string { return Fold(workflow) + ":" + Fold(task) }
