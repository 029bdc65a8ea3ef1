package input

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// MaxName is the maximum length of names, in bytes. It applies to workflows, tasks, actions,
	// workers, labels and events.
	MaxName = 1024
	// MaxText is the maximum length of texts that are stored for people, such as reasons, in bytes.
	MaxText = 64 << 10
)

// Text returns an error if a text has more bytes than the limit, is invalid UTF-8, or contains a
// zero byte. Not all SDKs, terminals and databases can process such texts.
func Text(field, text string, limit int) error {
	switch {
	case len(text) > limit:
		return Invalid(field, text, fmt.Sprintf("has %d bytes, but the limit is %d bytes", len(text), limit), "")
	case !utf8.ValidString(text):
		return Invalid(field, text, "must be valid UTF-8", "")
	case strings.IndexByte(text, 0) >= 0:
		return Invalid(field, text, "must not contain a byte with the value 0", "")
	}
	return nil
}

// Name returns an error if a name contains only white space, or is longer than [MaxName]. Names can
// contain control characters, for example a line break at the end of a host name that was read from
// a file. So programs must escape names with [Line] before they print them.
func Name(field, name string) error {
	if strings.TrimSpace(name) == "" {
		return Invalid(field, name, "must not be empty", "")
	}
	return OptionalName(field, name)
}

// OptionalName is like [Name], but also accepts an empty name.
func OptionalName(field, name string) error {
	return Text(field, name, MaxName)
}

// Names checks each name in a list like [Name].
func Names(field string, names []string) error {
	for i, name := range names {
		if Name(field, name) != nil { // formatting the index is slow for a list with a million names, so only an invalid name gets it
			return Name(fmt.Sprintf("%s[%d]", field, i), name)
		}
	}
	return nil
}

// ID returns a UUID in lower case.
func ID(field, id string) (string, error) {
	lower := strings.ToLower(id)
	if !isUUID(lower) {
		return "", Invalid(field, id, "must be a valid UUID", "for example 0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e")
	}
	return lower, nil
}

// IDs returns UUIDs in lower case. An error names the field and the index.
func IDs[T ~string](field string, ids []string) ([]T, error) {
	var out []T
	for i, id := range ids {
		lower, err := ID(fmt.Sprintf("%s[%d]", field, i), id)
		if err != nil {
			return nil, err
		}
		out = append(out, T(lower))
	}
	return out, nil
}

// OptionalID is like [ID], but also accepts an empty id.
func OptionalID(field, id string) (string, error) {
	if id == "" {
		return "", nil
	}
	return ID(field, id)
}

func isUUID(text string) bool {
	const form = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx"
	if len(text) != len(form) {
		return false
	}
	for i := range len(form) {
		c := text[i]
		isValid := c == '-'
		if form[i] == 'x' {
			isValid = (c >= '0' && c <= '9') || (c >= 'a' && c <= 'f')
		}
		if !isValid {
			return false
		}
	}
	return true
}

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
