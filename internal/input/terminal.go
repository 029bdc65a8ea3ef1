package input

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Line converts a text to a single line that is safe to print to a terminal. Line breaks and tabs
// become a space. Other control characters, and characters that hide or reorder text, become
// escapes such as \x1b.
func Line(text string) string {
	if !strings.ContainsFunc(text, func(c rune) bool { return c == utf8.RuneError || isControl(c) }) {
		return text
	}
	var b strings.Builder
	blank := false
	for i, c := range text {
		breaks := c == '\n' || c == '\r' || c == '\t' || c == '\u2028' || c == '\u2029'
		switch {
		case breaks && !blank:
			b.WriteByte(' ')
		case breaks:
		case c == utf8.RuneError && text[i] != "\uFFFD"[0]:
			fmt.Fprintf(&b, `\x%02x`, text[i])
		case isControl(c) && c <= unicode.MaxLatin1:
			fmt.Fprintf(&b, `\x%02x`, c)
		case isControl(c):
			fmt.Fprintf(&b, `\u%04x`, c)
		default:
			b.WriteRune(c)
		}
		blank = breaks
	}
	return b.String()
}

// Lines applies [Line] to each line of a text, and keeps the line breaks.
func Lines(text string) string {
	lines := strings.Split(text, "\n")
	for i := range lines {
		lines[i] = Line(lines[i])
	}
	return strings.Join(lines, "\n")
}

// isControl reports whether a character is not shown, but controls the terminal or the direction of the text.
func isControl(c rune) bool {
	return unicode.IsControl(c) || unicode.Is(unicode.Bidi_Control, c) || c == '\u2028' || c == '\u2029' || c == '\ufeff'
}
