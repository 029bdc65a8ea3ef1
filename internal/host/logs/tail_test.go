package logs

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

func TestLinesReturnsLastCompleteLines(t *testing.T) {
	var to bytes.Buffer
	tail := NewTail(&to)
	_, _ = fmt.Fprintln(tail, "first")
	if got := string(tail.Lines()); got != "first\n" {
		t.Errorf("got %q, want the first line", got)
	}
	const lines = 50_000
	for i := range lines {
		_, _ = fmt.Fprintf(tail, "line %d\n", i)
	}
	got := strings.Split(strings.TrimSpace(string(tail.Lines())), "\n")
	if last := got[len(got)-1]; last != fmt.Sprintf("line %d", lines-1) {
		t.Errorf("got last line %q, want the last line that was written", last)
	}
	for i, line := range got {
		if line != fmt.Sprintf("line %d", lines-len(got)+i) {
			t.Fatalf("got line %d of %d: %q", i, len(got), line)
		}
	}
	if size := len(tail.Lines()); size < minKeptBytes-100 || size > minKeptBytes || cap(tail.text) > 4*minKeptBytes {
		t.Errorf("got %d bytes with a capacity of %d, want up to minKept bytes, and a capacity of up to four times as much", size, cap(tail.text))
	}
	if strings.Count(to.String(), "\n") != lines+1 {
		t.Error("the other writer got fewer lines")
	}
}

func TestDetachEndsTheOutput(t *testing.T) {
	var to bytes.Buffer
	tail := NewTail(&to)
	_, _ = fmt.Fprintln(tail, "before")
	tail.Detach()
	if _, err := fmt.Fprintln(tail, "after"); err != nil {
		t.Error(err)
	}
	if got := to.String(); got != "before\n" {
		t.Errorf("got %q, want only the line before Detach", got)
	}
}
