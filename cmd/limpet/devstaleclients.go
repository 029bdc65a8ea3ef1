package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/host/logs"
)

// staleClientFinder finds worker processes and programs that still use the token or the worker ID of an earlier cluster, for
// example because they were not restarted. Their users often see only that no run starts.
type staleClientFinder struct {
	logPaths        []string // paths of the nodes' logs
	bytesRead       []int64  // number of bytes of each log that were read
	printedWarnings map[string]bool
}

// newStaleClientFinder returns a staleClientFinder that ignores the lines that the logs already contain.
func newStaleClientFinder(logs []string) *staleClientFinder {
	s := &staleClientFinder{logPaths: logs, bytesRead: make([]int64, len(logs)), printedWarnings: map[string]bool{}}
	for i, log := range logs {
		if info, err := os.Stat(log); err == nil {
			s.bytesRead[i] = info.Size()
		}
	}
	return s
}

// watch reads the field [logs.StaleField] in new lines of the logs every second, until ctx is done. It prints one warning
// about workers of an earlier cluster, and one about programs with the token of another cluster.
func (s *staleClientFinder) watch(ctx context.Context, out io.Writer) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			for i := range s.logPaths {
				s.warnAboutNewLines(i, out)
			}
		}
	}
}

// warnAboutNewLines searches the new lines in the log of node i, and prints the warnings for them.
func (s *staleClientFinder) warnAboutNewLines(i int, out io.Writer) {
	f, err := os.Open(s.logPaths[i])
	if err != nil {
		return // the node has not started yet
	}
	defer func() { _ = f.Close() }()
	const most = 1 << 20
	text, err := io.ReadAll(io.NewSectionReader(f, s.bytesRead[i], most))
	if err != nil {
		return
	}
	text = text[:bytes.LastIndexByte(text, '\n')+1]
	s.bytesRead[i] += int64(len(text))
	for line := range strings.Lines(string(text)) {
		stale := logField(line, logs.StaleField)
		advice := map[string]string{
			logs.StaleWorkerID: "a worker of an earlier cluster still tries to connect from %s; restart its program",
			logs.StaleToken:    "a program with the token of another cluster tries to connect from %s; set its HATCHET_CLIENT_* variables again, and restart it",
		}[stale]
		if advice != "" && !s.printedWarnings[stale] {
			s.printedWarnings[stale] = true
			_, _ = fmt.Fprintf(out, "warning: "+advice+"\n", logField(line, "from"))
		}
	}
}

// logField returns the value of a field in a line of a log in text or JSON, or "" if the line has no such field. The
// value must not contain spaces.
func logField(line, name string) string {
	var fields map[string]any
	if json.Unmarshal([]byte(line), &fields) == nil {
		value, _ := fields[name].(string)
		return value
	}
	_, rest, _ := strings.Cut(line, " "+name+"=")
	value, _, _ := strings.Cut(rest, " ")
	return strings.Trim(value, "\"\r\n")
}
