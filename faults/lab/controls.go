package lab

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// controlReadInterval is the shortest time between two reads of the same control file.
const controlReadInterval = 20 * time.Millisecond

// controlFile is a file with one line of text, which a running node reads regularly. By writing this file, the lab
// controls the node, for example the faults of its disk.
type controlFile struct {
	file string

	mu        sync.Mutex
	checkedAt time.Time
	text      string
}

func (c *controlFile) read() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.checkedAt) < controlReadInterval {
		return c.text
	}
	raw, err := os.ReadFile(c.file)
	if err != nil {
		raw = nil // the file doesn't exist before the first fault
	}
	c.checkedAt, c.text = time.Now(), strings.TrimSpace(string(raw))
	return c.text
}

// Clock returns a function that returns the wall clock time plus an offset. The file contains the offset, for example
// -1h. Without a valid file, the offset is 0.
func Clock(file string) func() time.Time {
	c := &controlFile{file: file}
	return func() time.Time {
		offset, err := time.ParseDuration(c.read())
		if err != nil {
			offset = 0
		}
		return time.Now().Add(offset)
	}
}

// Names of disk faults in the control file. A duration follows diskSlow, for example "slow 40ms".
const (
	diskStall = "stall"
	diskError = "error"
	diskFlaky = "flaky" // every other write fails
	diskSlow  = "slow "
)

// Disk returns a function that a node calls before each write to its log, and before it syncs a table of stored values.
// The function reads the name of a disk fault from the file, and injects this fault: it blocks, or returns an error that
// makes the write fail. It is safe for concurrent use.
func Disk(file string) func() error {
	c := &controlFile{file: file}
	var writes atomic.Uint64
	failure := fmt.Errorf("fault lab: %w", syscall.ENOSPC)
	return func() error {
		for c.read() == diskStall {
			time.Sleep(controlReadInterval)
		}
		text := c.read()
		if by, slow := strings.CutPrefix(text, diskSlow); slow {
			pause, err := time.ParseDuration(by)
			if err != nil {
				return nil //nolint:nilerr // the lab is still writing the file
			}
			time.Sleep(pause)
		}
		if failsThisTime := text == diskFlaky && writes.Add(1)%2 == 1; text == diskError || failsThisTime {
			return failure
		}
		return nil
	}
}

// JournalFile returns the path of the journal of this process, which contains the log entries that the node has
// applied. After a restart, the node writes a new file.
func JournalFile(dir, node string) string {
	return dir + "/" + node + "-" + strconv.FormatInt(time.Now().UnixNano(), 10) + ".journal"
}
