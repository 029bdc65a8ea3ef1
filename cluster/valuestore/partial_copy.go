package valuestore

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable"
)

// This file keeps the tables of a transfer whose connection has broken, for example at an election. The next transfer compares
// them with the rows of its sender; see compare.go. So nothing depends on their content, and a start deletes them.

// maxHandoverTime limits how long a transfer waits for the tables of the previous one.
const maxHandoverTime = maxSilence / 3

// inboundTransfers passes the partial copy from one transfer to the next.
type inboundTransfers struct {
	mu      sync.Mutex
	running *inboundTransfer // the transfer that has the partial copy, or nil
	waiting *partialCopy     // nil while a transfer runs
}

type inboundTransfer struct {
	from      string
	conn      *watchedConn
	ended     chan struct{}
	isDropped bool // whether its tables must not stay; guarded by inboundTransfers.mu
}

// awaitEnd reports whether the transfer has ended within maxHandoverTime.
func (t *inboundTransfer) awaitEnd() bool {
	select {
	case <-t.ended:
		return true
	case <-time.After(maxHandoverTime):
		return false
	}
}

// watchedConn records for how long a read has been waiting for the sender.
type watchedConn struct {
	net.Conn

	readBegan atomic.Pointer[time.Time] // nil between two reads
}

func (c *watchedConn) Read(p []byte) (int, error) {
	c.readBegan.Store(new(time.Now()))
	defer c.readBegan.Store(nil)
	return c.Conn.Read(p)
}

// silence returns the duration of the current read, or 0 without one.
func (c *watchedConn) silence() time.Duration {
	if began := c.readBegan.Load(); began != nil {
		return time.Since(*began)
	}
	return 0
}

// partialCopy contains the first rows of some values. Later tables can come from earlier transfers, and can overlap the tables
// before them. Only the owning transfer may use it. The methods of a nil pointer do nothing.
type partialCopy struct {
	store  *Store
	dir    string
	serial uint64          // makes erasures wait for the tables
	tables []receivedTable // ordered by their last keys
	expiry *time.Timer     // nil while a transfer runs
}

// beginTransfer returns the partial copy for a transfer on conn. The caller must call end, which keeps the copy unless the transfer
// is complete. The copy is nil if another transfer keeps using it.
func (s *Store) beginTransfer(conn *watchedConn, from string) (_ *partialCopy, end func(isComplete bool)) {
	x := &s.inbound
	x.mu.Lock()
	defer x.mu.Unlock()
	if earlier := x.running; earlier != nil {
		x.mu.Unlock()
		// Only leaders send. A former leader that has lost its power or its network doesn't close its connection.
		if earlier.from != from {
			_ = earlier.conn.Close()
		}
		// One leader can send twice at a time, for a snapshot and for a restore. But it can also have crashed, and lead again.
		if !earlier.awaitEnd() && earlier.conn.silence() >= maxHandoverTime/2 {
			_ = earlier.conn.Close()
			earlier.awaitEnd()
		}
		x.mu.Lock()
	}
	if x.running != nil {
		return nil, func(bool) {}
	}
	t, p := &inboundTransfer{from: from, conn: conn, ended: make(chan struct{})}, x.waiting
	if x.running, x.waiting = t, nil; p == nil {
		p = &partialCopy{store: s, dir: s.newPath(draftPrefix), serial: s.files.newSerial()}
	} else {
		p.expiry.Stop()
	}
	return p, func(isComplete bool) {
		x.mu.Lock()
		isKept := !isComplete && !t.isDropped && len(p.tables) > 0
		if x.running = nil; isKept {
			x.waiting, p.expiry = p, time.AfterFunc(keepReceivedFor, s.dropPartialCopy)
		}
		x.mu.Unlock()
		if close(t.ended); !isKept {
			s.removeDraft(p.dir, p.serial)
		}
	}
}

// dropPartialCopy deletes the partial copy. If a transfer is using it, that happens when the transfer ends.
func (s *Store) dropPartialCopy() {
	x := &s.inbound
	x.mu.Lock()
	p := x.waiting
	if x.waiting = nil; x.running != nil {
		x.running.isDropped = true
	}
	x.mu.Unlock()
	if p != nil {
		p.expiry.Stop()
		s.removeDraft(p.dir, p.serial)
	}
}

// size returns the bytes of the copy's tables.
func (p *partialCopy) size() uint64 {
	if p == nil {
		return 0
	}
	return sizeOf(p.tables)
}

// removeTablesUpTo deletes the tables that have no row after key. A file that can't be deleted goes with the directory.
func (p *partialCopy) removeTablesUpTo(key []byte) {
	for p != nil && len(p.tables) > 0 && bytes.Compare(p.tables[0].lastKey, key) <= 0 {
		_ = p.store.fs.Remove(p.tables[0].path)
		p.tables = p.tables[1:]
	}
}

// addTables moves the tables of a broken transfer into the copy. After an error, the next transfer gets their rows again.
func (p *partialCopy) addTables(tables []receivedTable) {
	if p == nil || len(tables) == 0 || p.store.createDir(p.dir) != nil {
		return
	}
	var moved []receivedTable
	for _, t := range tables {
		if path, err := p.store.moveToDraft(t.path, p.dir); err == nil {
			moved = append(moved, receivedTable{path, t.lastKey, t.size})
		}
	}
	p.tables = slices.Concat(moved, p.tables)
}

// rowsWith returns a function that passes the rows of the copy to its visitor in order, and then the later rows of own, which may
// be nil. The function doesn't use p, so another goroutine may call it.
func (p *partialCopy) rowsWith(own *database) func(rowVisitor) error {
	var (
		store  *Store
		tables []receivedTable
	)
	if p != nil {
		store, tables = p.store, slices.Clone(p.tables)
	}
	return func(visit rowVisitor) error {
		var from []byte
		for _, t := range tables {
			if err := store.scanTable(t.path, from, visit); err != nil {
				return err
			}
			from = successor(t.lastKey)
		}
		if own == nil {
			return nil
		}
		rows, err := own.newValueIterator()
		if err != nil {
			return err
		}
		for rows.SeekGE(from); rows.Valid() && err == nil; rows.Next() {
			err = visit(rows.Key(), rows.Value())
		}
		return errors.Join(err, rows.Close())
	}
}

// scanTable passes the rows of a received table to visit, beginning at the key from.
//
//nolint:contextcheck,nolintlint // visit ends the scan
func (s *Store) scanTable(path string, from []byte, visit rowVisitor) (err error) {
	file, err := s.fs.Open(path)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return errors.Join(err, file.Close())
	}
	table, err := sstable.NewReader(context.Background(), readable, tableReaderOptions())
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	defer func() { err = errors.Join(err, table.Close()) }()
	rows, err := table.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	for row := rows.SeekGE(from, 0); row != nil && err == nil; row = rows.Next() {
		var value []byte
		if value, _, err = row.Value(nil); err == nil {
			err = visit(row.K.UserKey, value)
		}
	}
	return errors.Join(err, rows.Error(), rows.Close())
}
