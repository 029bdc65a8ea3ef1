// Package textfile reads text files that users write, such as settings, tokens, keys, certificates and inputs.
//
// Windows programs save text with a byte order mark, in UTF-16, or with CRLF line ends. The functions of this package
// return the same UTF-8 text with LF line ends for all of these forms, and remove white space at the end.
package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const byteOrderMark = "\ufeff"

// ErrEmpty is the error for a file that contains only white space.
var ErrEmpty = errors.New("the file is empty")

// Bytes reads a file whose format allows other encodings in comments, such as PEM. It converts Windows text, and
// returns bytes that are not UTF-8 unchanged. Errors don't contain the name of the file: callers add it, with the
// setting that names the file.
func Bytes(file string) ([]byte, error) {
	raw, err := os.ReadFile(file)
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, e.Err
	}
	return Convert(raw), err
}

// Text reads a file that must contain UTF-8 text after the conversion. Errors don't contain the name of the file.
func Text(file string) (string, error) {
	raw, err := Bytes(file)
	if err != nil {
		return "", err
	}
	return checkUTF8(raw)
}

// Value reads a file with a single value, such as a token, and removes white space around the value. If there is no
// value, it returns [ErrEmpty].
func Value(file string) (string, error) {
	text, err := Text(file)
	if text = strings.TrimSpace(text); text == "" && err == nil {
		err = ErrEmpty
	}
	return text, err
}

// Decode does the same as [Text] with the content of a file, or of standard input.
func Decode(raw []byte) (string, error) { return checkUTF8(Convert(raw)) }

// Convert returns Windows text as UTF-8 text with LF line ends, without white space at the end. It would damage binary
// data.
func Convert(raw []byte) []byte {
	if text, _, err := transform.Bytes(decoderFor(raw), raw); err == nil {
		raw = text
	}
	raw = bytes.ReplaceAll(bytes.TrimRight(raw, " \t\r\n"), []byte("\r\n"), []byte("\n"))
	raw = bytes.ReplaceAll(raw, []byte("\r"), []byte("\n"))                // some editors on a Mac write these line ends
	return bytes.ReplaceAll(raw, []byte("\n"+byteOrderMark), []byte("\n")) // joined files can contain byte order marks in the middle
}

// decoderFor returns the conversion to UTF-8 for a text that begins with start.
func decoderFor(start []byte) transform.Transformer {
	if len(start) < 2 || (start[0] == 0) == (start[1] == 0) {
		return unicode.BOMOverride(transform.Nop)
	}
	order := unicode.LittleEndian // UTF-16 without a byte order mark
	if start[0] == 0 {
		order = unicode.BigEndian
	}
	return unicode.UTF16(order, unicode.IgnoreBOM).NewDecoder()
}

// ReadLines calls visit for each line that isn't blank, until visit returns an error. It is for files that may not fit into
// memory. Lines count from 1, and have no white space around them. visit must not keep the text. A line that isn't UTF-8 text,
// or has more than maxBytes, is an error.
func ReadLines(from io.Reader, maxBytes int, visit func(number int, text []byte) error) error {
	const bufferSize = 256 << 10
	in := bufio.NewReaderSize(from, bufferSize)
	start, _ := in.Peek(2) // the scanner reports errors
	lines := bufio.NewScanner(fullReader{transform.NewReader(in, decoderFor(start))})
	lines.Buffer(make([]byte, min(bufferSize, maxBytes)), maxBytes)
	lines.Split(splitLine)
	number := 1
	for ; lines.Scan(); number++ {
		text := bytes.TrimSpace(bytes.TrimPrefix(lines.Bytes(), []byte(byteOrderMark)))
		if err := checkLine(number, text); err != nil {
			return err
		}
		if len(text) == 0 {
			continue
		}
		if err := visit(number, text); err != nil {
			return err
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("line %d has more than %d bytes", number, maxBytes)
	}
	return lines.Err()
}

// fullReader fills the whole buffer in each read. A decoder returns 4 KiB at a time, and a scanner searches its unfinished line
// again after each read, which would take quadratic time.
type fullReader struct{ from io.Reader }

// Read implements [io.Reader].
func (r fullReader) Read(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = r.from.Read(p[n:])
		n += more
	}
	return n, err
}

// splitLine is a [bufio.SplitFunc] for lines that end with LF, CRLF or CR.
func splitLine(data []byte, atEOF bool) (advance int, line []byte, err error) {
	// A final CR may be the first half of CRLF.
	if i := indexLineEnd(data); i >= 0 && i+1 < len(data) && data[i] == '\r' && data[i+1] != '\n' {
		return i + 1, data[:i], nil
	}
	return bufio.ScanLines(data, atEOF)
}

// indexLineEnd returns the index of the first CR or LF, or -1. bytes.IndexAny would read one byte at a time. The pieces keep the
// search for one of the two bytes from passing over many lines that end with the other.
func indexLineEnd(data []byte) int {
	const pieceSize = 1024
	for start := 0; start < len(data); start += pieceSize {
		piece, _, hasLF := bytes.Cut(data[start:min(start+pieceSize, len(data))], []byte("\n"))
		if i := bytes.IndexByte(piece, '\r'); i >= 0 {
			return start + i
		}
		if hasLF {
			return start + len(piece)
		}
	}
	return -1
}

func checkLine(number int, line []byte) error {
	if !utf8.Valid(line) || bytes.Contains(line, []byte{0}) {
		return fmt.Errorf("line %d is not UTF-8 text; save the file as UTF-8", number)
	}
	return nil
}

// checkUTF8 returns an error with the first line that is not UTF-8 text.
func checkUTF8(raw []byte) (string, error) {
	for i, line := range bytes.Split(raw, []byte("\n")) {
		if err := checkLine(i+1, line); err != nil {
			return "", err
		}
	}
	return string(raw), nil
}
