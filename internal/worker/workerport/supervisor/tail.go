package supervisor

import "strings"

// MaxOutputBytes is how much of the end of a command's output is kept.
const MaxOutputBytes = 64 << 10

// tail is the end of a command's output. It keeps one byte more than MaxOutputBytes, which shows whether the first line is whole.
type tail []byte

func (t *tail) write(bytes []byte) {
	if *t = append(*t, bytes...); len(*t) > 2*MaxOutputBytes { // with a smaller margin, each short line would move all bytes
		*t = (*t)[:copy(*t, t.bytes())]
	}
}

func (t *tail) bytes() []byte { return (*t)[max(0, len(*t)-MaxOutputBytes-1):] }

// LastLines returns the last lines of text that fit into limit bytes, as valid UTF-8. If the last line alone is longer, it returns
// the end of that line.
func LastLines(text string, limit int) string {
	if excess := len(text) - limit; excess > 0 {
		_, lines, _ := strings.Cut(text[excess-1:], "\n")
		if text = text[excess:]; strings.TrimSpace(lines) != "" {
			text = lines
		}
	}
	return strings.ToValidUTF8(text, "?")
}
