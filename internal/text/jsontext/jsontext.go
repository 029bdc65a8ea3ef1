// Package jsontext checks JSON and takes it apart without decoding it, so that numbers and escapes stay exactly as they are.
package jsontext

import "strings"

// Split returns the items of a list, or the names and values of an object in turn. The text must be valid JSON without white
// space between its tokens. The results share its memory.
func Split(text string) (parts []string) {
	start, depth := 1, 0
	for i := 1; i < len(text)-1; i++ {
		switch text[i] {
		case '"':
			i = findClosingQuote(text, i)
		case '[', '{':
			depth++
		case ']', '}':
			depth--
		case ',', ':':
			if depth == 0 {
				parts, start = append(parts, text[start:i]), i+1
			}
		}
	}
	if start < len(text)-1 {
		parts = append(parts, text[start:len(text)-1])
	}
	return parts
}

func findClosingQuote(text string, opening int) int {
	for i := opening; ; {
		i += 1 + strings.IndexByte(text[i+1:], '"')
		if backslashes := i - len(strings.TrimRight(text[:i], `\`)); backslashes%2 == 0 {
			return i
		}
	}
}
