// Package shell creates command lines that people can copy into a shell. Users choose the names of
// workers, workflows and other objects. In these command lines, a name is always an argument, even
// if it looks like a flag or a command.
package shell

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Quote returns a text as one word for sh. Control characters and invisible characters, such as
// marks for the direction of writing, are written as octal codes for printf. So people see what
// they copy.
func Quote(text string) string {
	if text != "" && !strings.ContainsFunc(text, func(r rune) bool { return !isPlain(r) }) {
		return text
	}
	if !utf8.ValidString(text) || strings.ContainsFunc(text, isHidden) {
		return quoteWithPrintf(text)
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// isPlain reports whether a character has no special meaning in any shell, at any position of a word.
func isPlain(r rune) bool {
	return r < utf8.RuneSelf && (unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("_@%+=:,./-", r))
}

// isHidden reports whether a character controls the terminal or is invisible. Joiners are allowed,
// because emoji and some scripts need them.
func isHidden(r rune) bool {
	const joiner, nonJoiner = '\u200d', '\u200c'
	return r != joiner && r != nonJoiner && (unicode.IsControl(r) || unicode.In(r, unicode.Cf, unicode.Zl, unicode.Zp))
}

// quoteWithPrintf returns a text as one word that calls printf. The shell removes line breaks at the end of
// a command's output, so line breaks at the end of the text follow in quotes.
func quoteWithPrintf(text string) string {
	inner := strings.TrimRight(text, "\n")
	var out strings.Builder
	out.WriteString(`"$(printf '`)
	for i := 0; i < len(inner); {
		r, size := utf8.DecodeRuneInString(inner[i:])
		switch isInvalid := r == utf8.RuneError && size == 1; {
		case isInvalid, isHidden(r):
			for _, b := range []byte(inner[i : i+size]) {
				fmt.Fprintf(&out, `\%03o`, b)
			}
		case r == '\\':
			out.WriteString(`\\`)
		case r == '%':
			out.WriteString(`%%`)
		case r == '\'':
			out.WriteString(`\047`)
		case r == '-' && i == 0: // otherwise, it would be an option of printf
			out.WriteString(`\055`)
		default:
			out.WriteString(inner[i : i+size])
		}
		i += size
	}
	out.WriteString(`')"`)
	if breaks := text[len(inner):]; breaks != "" {
		out.WriteString("'" + breaks + "'")
	}
	return out.String()
}

// Fill returns a command line in which the function value replaces each placeholder in braces, as
// in "limpet worker get {name} --limit {n}". The values can't change the meaning of the line: an
// argument that begins with a hyphen comes last, after "--".
func Fill(line string, value func(placeholder string) string) string {
	var out, last []string
	words := splitWords(line)
	for i, word := range words {
		text, filled := fillWord(word, value)
		if !filled {
			out = append(out, text)
			continue
		}
		flag := i > 0 && strings.HasPrefix(words[i-1], "-") && !strings.Contains(words[i-1], "=")
		switch {
		case !strings.HasPrefix(text, "-"), strings.HasPrefix(word, "-"):
			out = append(out, Quote(text))
		case flag:
			out[len(out)-1] += "=" + Quote(text)
		default:
			last = append(last, Quote(text))
		}
	}
	if len(last) > 0 {
		out = slices.Concat(out, []string{"--"}, last)
	}
	return strings.Join(out, " ")
}

// splitWords returns the words of a line, with their quotes.
func splitWords(line string) (out []string) {
	quoted := false
	return strings.FieldsFunc(line, func(r rune) bool {
		if r == '\'' {
			quoted = !quoted
		}
		return r == ' ' && !quoted
	})
}

// fillWord replaces the placeholders in a word, and reports whether there are any.
func fillWord(word string, value func(placeholder string) string) (text string, filled bool) {
	var out strings.Builder
	for {
		before, rest, open := strings.Cut(word, "{")
		placeholder, after, closed := strings.Cut(rest, "}")
		if !open || !closed {
			return out.String() + word, filled
		}
		out.WriteString(before + value(placeholder))
		word, filled = after, true
	}
}
