package output

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

const (
	// progressDelay is the time before a terminal shows progress, and redrawInterval the time between two updates there.
	progressDelay  = 2 * time.Second
	redrawInterval = 250 * time.Millisecond
	// plainInterval is the time between two plain lines.
	plainInterval = 10 * time.Second
)

// Progress shows what a slow command is doing: in one line that it rewrites on a terminal, and otherwise in a plain line
// every ten seconds. Quick commands show nothing. A Progress is safe for concurrent use, and a nil Progress does nothing.
type Progress struct {
	to    io.Writer
	began time.Time
	// columns returns the width of the terminal, or 0 for plain lines.
	columns func() int

	mu          sync.Mutex
	step        string
	done, total int64
	timer       *time.Timer // nil while there is no step
	due         time.Time   // time of the next line
	hasOpenLine bool
}

// NewProgress returns a Progress that writes to w. With isPlain, it writes plain lines even to a terminal, which other
// programs of a pipeline may be using too.
func NewProgress(w io.Writer, isPlain bool) *Progress {
	return newProgress(w, func() int {
		if isPlain || os.Getenv("TERM") == "dumb" {
			return 0
		}
		columns, _, _ := TerminalSize(w)
		return columns
	})
}

func newProgress(w io.Writer, columns func() int) *Progress {
	delay := progressDelay
	if columns() <= 0 {
		delay = plainInterval
	}
	return &Progress{to: w, columns: columns, began: time.Now(), due: time.Now().Add(delay)}
}

// Set records the current step, such as "uploading the backup", with its finished and total bytes. Each number is 0 if
// it is unknown. Set is cheap, because a timer writes the lines. The caller must call Clear afterwards.
func (p *Progress) Set(step string, done, total int64) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.step, p.done, p.total = step, done, total
	if p.timer == nil {
		p.timer = time.AfterFunc(time.Until(p.due), p.show)
	}
}

// Clear erases the line on a terminal, and shows nothing until the next Set. Call it before printing anything else.
func (p *Progress) Clear() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.hasOpenLine {
		_, _ = io.WriteString(p.to, "\r\x1b[K")
	}
	p.timer, p.hasOpenLine = nil, false
}

func (p *Progress) show() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer == nil { // Clear was faster
		return
	}
	text := input.Line(p.step)
	switch {
	case p.total > 0:
		text += fmt.Sprintf(": %s of %s (%d%%)", clusterapi.Size(uint64(p.done)), clusterapi.Size(uint64(p.total)), min(100, 100*p.done/p.total))
	case p.done > 0:
		text += ": " + clusterapi.Size(uint64(p.done))
	}
	text += ", " + time.Since(p.began).Truncate(time.Second).String()
	interval := plainInterval
	if columns := p.columns(); columns > 0 {
		interval, p.hasOpenLine = redrawInterval, true
		_, _ = fmt.Fprintf(p.to, "\r%s\x1b[K", Cut(text, max(1, columns-1))) // a line that wraps can't be rewritten
	} else {
		_, _ = fmt.Fprintln(p.to, text)
	}
	p.due = time.Now().Add(interval)
	p.timer.Reset(interval)
}
