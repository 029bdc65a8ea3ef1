package valuestore

import (
	"bufio"
	"context"
	"net"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file handles the copies of values that a restore creates before the cluster uses them. They can contain keys that
// are deleted meanwhile, and the restore may never finish.

// DelayErasure registers a copy of values outside the store's databases, such as an uploaded backup. An erasure that has
// compacted the values after this call isn't complete until release is called.
func (s *Store) DelayErasure() (release func()) {
	serial := s.files.newSerial()
	return func() { s.files.forgetSerial(serial) }
}

// DropReceived deletes the checkpoints that only wait for a snapshot, also those that are still being built.
func (s *Store) DropReceived() {
	s.files.mu.Lock()
	s.files.droppedSerial = s.files.lastSerial
	s.files.mu.Unlock()
	s.dropPartialCopy()
	s.awaitSnapshot(state.ValuesID{})
	s.TryPrune()
}

// applyEarlierDrop ends the wait of a new checkpoint if DropReceived was called while the checkpoint was built.
func (x *fileIndex) applyEarlierDrop(c *checkpoint) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if c.draftSerial <= x.droppedSerial {
		c.keepUntil, x.mayDelete = time.Time{}, true
	}
}

// SendDrop makes the node at the other end of conn call [Store.DropReceived], and closes conn. The request is a transfer
// of the zero ID.
func SendDrop(ctx context.Context, conn net.Conn) error {
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_, err := conn.Write(appendID(nil, state.ValuesID{}))
	if err == nil {
		_, err = readAnswer(bufio.NewReader(conn))
	}
	return err
}
