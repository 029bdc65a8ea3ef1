package taskerror

import (
	"strings"
	"unicode/utf8"
)

// maxLineBytes limits the result of [FirstLine].
const maxLineBytes = 200

// FirstLine returns the first line of an error's message. If the error is only a traceback of Python, the message is its
// last line.
func FirstLine(text string) string {
	message := strings.TrimSpace(Message(text))
	if strings.HasPrefix(message, "Traceback (") {
		message = message[strings.LastIndexByte(message, '\n')+1:]
	}
	line, rest, _ := strings.Cut(message, "\n")
	if line = strings.TrimSpace(line); strings.HasSuffix(line, ":") { // the line has only the type of the error
		next, _, _ := strings.Cut(strings.TrimSpace(rest), "\n")
		line += " " + next
	}
	if len(line) > maxLineBytes {
		const ellipsis = "…"
		end := maxLineBytes - len(ellipsis)
		for end > 0 && !utf8.RuneStart(line[end]) {
			end--
		}
		line = line[:end] + ellipsis
	}
	return strings.ToValidUTF8(strings.TrimSpace(line), "?")
}
