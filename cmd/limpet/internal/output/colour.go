package output

import (
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// SGR codes for colours and text styles of a terminal.
const (
	bold   = "1"
	dim    = "2"
	red    = "31"
	green  = "32"
	yellow = "33"
	cyan   = "36"
)

// statusColour returns the SGR code for a status word, or "" if the word has no colour. Colours only support the text,
// so that users who can't see them miss nothing.
func statusColour(word string) string {
	switch strings.ToLower(word) {
	case "failed", "lost", "critical", "revoked", "timed_out", "stuck":
		return red
	case "suspect", "draining", "paused", "warning", "expired", "backoff", "joining", "non-member", "deleted", "closing", "unbound":
		return yellow
	case "live", "completed", "leader", "ok", "valid":
		return green
	case "running", "assigned", "started", "busy":
		return cyan
	case "cancelled", "refused", "skipped", "stopped", "drained", "-":
		return dim
	}
	return ""
}

// colourCell colours a header, or a cell in a column that contains a status.
func colourCell(column, text string, header bool) string {
	if header {
		return styled(bold, text)
	}
	switch column {
	case "STATUS", "STATE", "LEASE", "MODE", "EVENT", "GRADE":
		word, rest, blank := strings.Cut(text, " ")
		if c := statusColour(strings.TrimSuffix(word, ",")); c != "" {
			word = styled(c, word)
		}
		if blank {
			word += " "
		}
		return word + rest
	}
	return text
}

func styled(code, text string) string {
	if text == "" {
		return ""
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// TerminalSize returns the size of the terminal to which w writes. The result ok is false if w is not a terminal.
func TerminalSize(w io.Writer) (columns, lines int, ok bool) {
	f, ok := w.(*os.File)
	if !ok {
		return 0, 0, false
	}
	columns, lines, err := term.GetSize(int(f.Fd()))
	return columns, lines, err == nil
}

// StyleFor returns the style for tables that are written to w. Colours need a terminal, and the environment variables
// NO_COLOR and TERM=dumb disable them.
func StyleFor(w io.Writer, format string, noHeaders bool) Style {
	s := Style{Wide: format == Wide, NoHeaders: noHeaders}
	width, _, ok := TerminalSize(w)
	if ok {
		s.Width = width
		s.Colour = os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"
	}
	return s
}
