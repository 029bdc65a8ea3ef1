package journal

import (
	"encoding/binary"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"
)

// After a failed sync, the next one may succeed although data is lost. Other errors may be temporary.
func TestFailStopRefusesWritesAfterAnInputOutputError(t *testing.T) {
	for _, c := range []struct {
		err     error
		latches bool
	}{{syscall.EIO, true}, {syscall.ENOSPC, false}} {
		backend := newRaftBackend(newSimulatedMachine(1))
		failStop := NewFailStop(backend)
		backend.err = c.err
		if err := failStop.Set([]byte("vote"), nil); !errors.Is(err, c.err) {
			t.Fatalf("got error %v, want %v", err, c.err)
		}
		backend.err = nil
		for what, write := range map[string]func() error{
			"an entry":   func() error { return failStop.StoreLog(newEntry(1, "x")) },
			"entries":    func() error { return failStop.StoreLogs([]*raft.Log{newEntry(2, "x")}) },
			"a deletion": func() error { return failStop.DeleteRange(5, 6) },
			"a vote":     func() error { return failStop.Set([]byte("vote"), nil) },
			"a term":     func() error { return failStop.SetUint64([]byte("term"), 1) },
		} {
			if err := write(); errors.Is(err, c.err) != c.latches || (!c.latches && err != nil) {
				t.Errorf("%s after %v: got error %v", what, c.err, err)
			}
		}
		if wrote := len(backend.logs) + len(backend.numbers); (wrote == 0) != c.latches {
			t.Errorf("after %v got %d more writes", c.err, wrote)
		}
		var told []error // errors that were passed to a callback which was set after the error
		failStop.SetFailureCallback(time.Hour, func(err error) { told = append(told, err) })
		if (len(told) == 1) != c.latches {
			t.Errorf("after %v got the errors %v", c.err, told)
		}
	}
}

// A journal in a newer format is intact, and the newer version can read it. So the operator must not be told to replace
// the node.
func TestNewerFormatIsNotReportedAsDamage(t *testing.T) {
	w := newSimulatedMachine(1)
	head := w.disks[0].content[:headerSize]
	head[len(magic)-1]++
	binary.BigEndian.PutUint64(head[headerSize-8:], xxhash.Sum64(head[:headerSize-8]))
	if _, err := w.open(); !errors.Is(err, ErrNewer) || errors.Is(err, ErrDamaged) {
		t.Errorf("got error %v, want ErrNewer", err)
	}
}
