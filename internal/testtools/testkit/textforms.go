package testkit

import (
	"strings"
	"unicode/utf16"
)

// TextForms returns the text with each encoding, line end and ending in which programs save it. The keys describe these
// forms.
func TextForms(text string) map[string][]byte {
	const mark = "\ufeff"
	text = strings.TrimSpace(text)
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	return map[string][]byte{
		"UTF-8":                          []byte(text),
		"a line break at the end":        []byte(text + "\n"),
		"spaces and lines at the end":    []byte(text + "  \n\n \t\n"),
		"CRLF":                           []byte(windows + "\r\n"),
		"CR":                             []byte(strings.ReplaceAll(text, "\n", "\r")),
		"a byte order mark":              []byte(mark + text + "\n"),
		"a byte order mark and CRLF":     []byte(mark + windows + "\r\n"),
		"UTF-16LE, as PowerShell writes": utf16Of(mark+windows+"\r\n", 0),
		"UTF-16BE":                       utf16Of(mark+windows, 1),
		"UTF-16LE without a mark":        utf16Of(text, 0),
		"UTF-16BE without a mark":        utf16Of(text, 1),
	}
}

// utf16Of encodes a text in UTF-16. The byte order is little-endian if first is 0, and big-endian if it is 1.
func utf16Of(text string, first int) []byte {
	var out []byte
	for _, u := range utf16.Encode([]rune(text)) {
		pair := []byte{byte(u), byte(u >> 8)}
		out = append(out, pair[first], pair[1-first])
	}
	return out
}
