package logs

import (
	"bytes"
	"io"
	"regexp"
	"sync"
)

// minKeptBytes is the minimum number of bytes that are kept of a long log.
const minKeptBytes = 256 << 10

// tokenPattern matches a token, a ticket or a session of the dashboard, also if it is cut short or its dots are escaped. All are
// JWTs, which begin with {"alg" in Base64.
var tokenPattern = regexp.MustCompile(`eyJhbGci[\w.%-]*`)

// Tail passes the log to another writer, and keeps its end. It hides tokens, because a client's mistake can put them into any
// path, name or error. It is safe for use by multiple goroutines.
type Tail struct {
	writing sync.Mutex // not mu, so that Lines works while the other writer blocks
	to      io.Writer

	mu   sync.Mutex
	text []byte
}

// NewTail returns a Tail that passes the log to a writer.
func NewTail(to io.Writer) *Tail { return &Tail{to: to} }

// Write implements [io.Writer]. Each call must have whole lines.
func (t *Tail) Write(lines []byte) (int, error) {
	b := tokenPattern.ReplaceAllLiteral(lines, []byte("HIDDEN-TOKEN"))
	t.mu.Lock()
	t.text = append(t.text, b...)
	if excess := len(t.text) - minKeptBytes; excess > minKeptBytes { // copies the text only after each 256 KiB
		t.text = append(make([]byte, 0, 2*minKeptBytes+len(b)), t.text[excess:]...)
	}
	t.mu.Unlock()
	t.writing.Lock()
	defer t.writing.Unlock()
	if _, err := t.to.Write(b); err != nil {
		return 0, err
	}
	return len(lines), nil
}

// Detach stops passing the log to the other writer. What the caller writes there afterwards is the end of the output,
// even if a goroutine still logs.
func (t *Tail) Detach() {
	t.writing.Lock()
	defer t.writing.Unlock()
	t.to = io.Discard
}

// Lines returns the last lines of the log, up to 256 KiB. The first line is complete.
func (t *Tail) Lines() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	excess := len(t.text) - minKeptBytes
	if excess <= 0 {
		return bytes.Clone(t.text)
	}
	_, whole, _ := bytes.Cut(t.text[excess:], []byte("\n"))
	return bytes.Clone(whole)
}
