// Package devenv reads the variables that `limpet dev` writes for its clients.
package devenv

import (
	"strings"

	"github.com/limpet-dev/limpet/internal/host/textfile"
)

// DefaultDir is the directory of a development cluster, unless it has been given another.
const DefaultDir = ".limpet-dev"

// Read returns the variables in a cluster's file "env". If the file can't be read, it returns an empty map.
func Read(file string) map[string]string {
	out := map[string]string{}
	text, _ := textfile.Value(file) // empty after an error
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			out[name] = unquote(value)
		}
	}
	return out
}

// unquote removes the single quotes of a shell.
func unquote(text string) string {
	inner, ok := strings.CutPrefix(text, "'")
	if !ok {
		return text
	}
	return strings.ReplaceAll(strings.TrimSuffix(inner, "'"), `'\''`, "'")
}
