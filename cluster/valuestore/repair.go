package valuestore

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file replaces damaged values with the values of another node, while entries continue to be applied:
//
//	log  ----+----------------+----------------+---->
//	       start             copy             swap
//	         |<----- writes in the spool ----->|
//
//  1. From start on, the writer also appends all writes to a file, the spool.
//  2. The other node sends its current rows, as soon as it has applied start. They are verified like any transfer.
//  3. When this node has applied copy too, it replays the whole spool over these rows, and makes them its live database.
//
// The copy already contains the first writes of the spool. Repeating them is harmless, because no write depends on what it
// replaces: a row ends with its last write, or keeps the value that it had at start. So the two nodes needn't stop at the same
// entry, and the other node keeps nothing for this one.
//
// Nothing of this outlasts the process. Until the next snapshot, a start uses the old checkpoint and the log, and repairs again.
//
// A repair has a connection of its own:
//
//	damaged node                   other node
//	the instant of start   -->
//	                       <--     the line "send", the instant of copy, the ID of the values, and the compressed rows
//
// Any other line is the other node's error.

const (
	instantBytes = 8
	// maxSourceDelay limits how long the other node waits until it has applied the start. It must be less than maxSilence.
	maxSourceDelay = 10 * time.Second
	// maxOwnDelay limits how long the received rows wait until this node has applied the entries that they contain.
	maxOwnDelay = 10 * time.Minute
	// maxSwapBytes is how much of the spool may remain for the writer, which delays reads and writes while it replays them.
	maxSwapBytes = 4 * maxBatchBytes

	errStateReplaced = clusterapi.SentinelError("a snapshot has replaced the state during the repair")
	errRepairRuns    = clusterapi.SentinelError("the stored state is being repaired")
)

// AwaitFunc blocks until the store has got the writes of the entry with the given instant, or until ctx ends.
type AwaitFunc func(ctx context.Context, until state.Instant) error

// Fetch replaces the live database with the values of the node at the other end of conn, which calls [Store.ServeFetch]. The
// damage is [Mended] afterwards. After an error, the old values stay. Fetch closes conn, and only one call may run at a time.
//
//nolint:contextcheck,nolintlint // closing conn ends the transfer
func (s *Store) Fetch(ctx context.Context, conn net.Conn, await AwaitFunc) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer func() {
		if _ = conn.Close(); err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	writes, start, err := s.startSpool(cancel)
	if err != nil {
		return err
	}
	defer writes.discard()
	in := bufio.NewReader(conn)
	copied, id, err := requestRows(conn, in, start)
	if err != nil {
		return err
	}
	release, _ := s.Hold(id)
	defer release()
	if !id.IsZero() {
		if err := s.receiveStream(id, compress.ReadSnapshot(in)); err != nil {
			return err
		}
		s.files.expectNoSnapshot(id)
	}
	limited, stop := context.WithTimeout(ctx, maxOwnDelay)
	defer stop()
	if err := await(limited, copied); err != nil {
		return fmt.Errorf("apply the entries that the other node has: %w", err)
	}
	return s.swapIn(ctx, id, writes)
}

// requestRows asks for values that are at least as new as start. It returns their instant and their ID. Their stream follows in in,
// which must read from conn.
func requestRows(conn net.Conn, in *bufio.Reader, start state.Instant) (at state.Instant, id state.ValuesID, err error) {
	if err = conn.SetDeadline(time.Now().Add(maxSilence)); err == nil {
		_, err = conn.Write(binary.BigEndian.AppendUint64(nil, uint64(start)))
	}
	if err == nil {
		_, err = readAnswer(in)
	}
	var head [instantBytes + idBytes]byte
	if err == nil {
		_, err = io.ReadFull(in, head[:])
	}
	if at = state.Instant(binary.BigEndian.Uint64(head[:])); err == nil && at < start {
		err = errors.New("the other node has offered outdated values")
	}
	return at, parseID([idBytes]byte(head[instantBytes:])), err
}

// ServeFetch answers [Store.Fetch] of the node from, and closes conn.
func (s *Store) ServeFetch(ctx context.Context, conn net.Conn, from string, await AwaitFunc) {
	defer func() { _ = conn.Close() }()
	var start [instantBytes]byte
	if conn.SetDeadline(time.Now().Add(maxSilence)) != nil {
		return
	}
	if _, err := io.ReadFull(conn, start[:]); err != nil {
		return
	}
	limited, stop := context.WithTimeout(ctx, maxSourceDelay)
	defer stop()
	var r *Reader
	err := await(limited, state.Instant(binary.BigEndian.Uint64(start[:])))
	if err == nil {
		r, err = s.Read(limited)
	}
	if err != nil {
		_, _ = fmt.Fprintf(conn, "it has no current values: %s\n", strings.ReplaceAll(err.Error(), "\n", "; "))
		return
	}
	defer r.Close()
	id := r.view.ValuesID()
	s.cfg.Log.Info("sending stored state to a node with damaged values", "to", from, "bytes", id.Bytes)
	head := binary.BigEndian.AppendUint64([]byte(answerSend+"\n"), uint64(r.view.Now()))
	if _, err = conn.Write(appendID(head, id)); err == nil && !id.IsZero() {
		out := compress.Snapshot(conn)
		err = writeStream(out, func(visit rowVisitor) error { return r.visitAll(limitRate(ctx, maxBytesPerSecond, visit)) })
		err = errors.Join(err, out.Close())
	}
	if err != nil {
		s.cfg.Log.Warn("failed to send stored state", "to", from, "error", err)
	}
}

// expectNoSnapshot lets Prune delete a received checkpoint as soon as nothing holds it.
func (x *fileIndex) expectNoSnapshot(id state.ValuesID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if c := x.newest(id); c != nil {
		c.keepUntil = time.Time{}
	}
}

// swapIn replays the spool over a copy of the checkpoint with the values id, and makes the result the live database.
func (s *Store) swapIn(ctx context.Context, id state.ValuesID, writes *spool) error {
	db, err := s.openCopy(id, asLive)
	if err != nil {
		return err
	}
	// The writer keeps appending. If it is as fast as this loop, the rest stops shrinking, and entries have to wait for it.
	for rest, before := writes.unreplayedBytes(), int64(0); err == nil && rest > maxSwapBytes && (before == 0 || rest < before); {
		err = writes.replay(ctx, db)
		rest, before = writes.unreplayedBytes(), rest
	}
	if err != nil {
		db.release()
		return err
	}
	var isTaken atomic.Bool
	err = s.startTask(func(state.View) error {
		if isTaken.Swap(true) {
			return nil
		}
		if err := cmp.Or(writes.failure.err(), writes.replay(ctx, db)); err != nil {
			db.release()
			return err
		}
		s.spool.Store(nil)
		s.replaceLive(db)
		s.files.takeVerified(id)
		s.markMended(s.finding.Load())
		return nil
	})(context.WithoutCancel(ctx)) // the task needs the spool until it ends
	if !isTaken.Swap(true) { // the store has stopped before the task
		db.release()
	}
	return err
}

// spool is a file with the writes since the start of a repair. Each record is a batch of pebble, after its length and checksum.
type spool struct {
	store   *Store
	dir     string
	serial  uint64
	file    vfs.File
	failure *stopSignal
	cancel  func(error) // ends the repair

	written   atomic.Int64 // end of the last complete record
	replayed  int64
	checkedAt int64 // value of written at the latest check of the free space; only the writer uses it
}

const spoolHeadBytes = 16

// startSpool makes the writer append to a new spool. It returns the instant of the last entry before the spool.
func (s *Store) startSpool(cancel func(error)) (*spool, state.Instant, error) {
	p := &spool{store: s, dir: s.newPath(draftPrefix), serial: s.files.newSerial(), failure: newStopSignal(), cancel: cancel}
	err := s.createDir(p.dir)
	if err == nil {
		p.file, err = s.fs.Create(s.fs.PathJoin(p.dir, "writes"), vfs.WriteCategoryUnspecified)
	}
	var start atomic.Int64
	if err == nil {
		err = s.startTask(func(view state.View) error {
			start.Store(int64(view.Now()))
			s.spool.Store(p)
			return nil
		})(context.Background()) // a task that ran after discard would leave a closed spool
	}
	if err != nil {
		p.discard()
		return nil, 0, err
	}
	return p, state.Instant(start.Load()), nil
}

// fail ends the repair, because the spool lacks writes. Only the writer may call it.
func (p *spool) fail(err error) {
	p.store.spool.Store(nil)
	p.failure.set(err)
	p.cancel(err)
}

// add appends writes. An error ends only the repair. Only the writer may call add.
func (p *spool) add(groups [][]state.ValueWrite) {
	if err := p.appendRecord(groups); err != nil {
		p.fail(fmt.Errorf("keep the new writes: %w", err))
	}
}

func (p *spool) appendRecord(groups [][]state.ValueWrite) (err error) {
	if end := p.written.Load(); end-p.checkedAt >= maxBatchBytes {
		if err := p.store.checkRoom(0); err != nil {
			return err
		}
		p.checkedAt = end
	}
	var batch pebble.Batch
	var key []byte
	for _, writes := range groups {
		for i := range writes {
			if key, err = addToBatch(&batch, &writes[i], key); err != nil {
				return err
			}
		}
	}
	body := batch.Repr()
	record := binary.BigEndian.AppendUint64(make([]byte, 0, spoolHeadBytes+len(body)), uint64(len(body)))
	record = append(binary.BigEndian.AppendUint64(record, xxhash.Sum64(body)), body...)
	if _, err := p.file.Write(record); err != nil {
		return err
	}
	p.written.Add(int64(len(record)))
	p.store.progress.Add(1)
	return nil
}

func (p *spool) unreplayedBytes() int64 { return p.written.Load() - p.replayed }

// replay applies the records to db that were appended since the previous call. It stops before the disk is full, because a
// failed flush of db would stop the node.
func (p *spool) replay(ctx context.Context, db *database) error {
	const errDamagedSpool = clusterapi.SentinelError("the file with the new writes is damaged")
	for end, nextCheck := p.written.Load(), p.replayed; p.replayed < end; {
		if p.replayed >= nextCheck {
			if err := cmp.Or(context.Cause(ctx), p.store.checkRoom(0)); err != nil {
				return err
			}
			nextCheck = p.replayed + maxBatchBytes
		}
		var head [spoolHeadBytes]byte
		if _, err := p.file.ReadAt(head[:], p.replayed); err != nil {
			return err
		}
		length, sum := binary.BigEndian.Uint64(head[:]), binary.BigEndian.Uint64(head[8:])
		if length > uint64(end-p.replayed) {
			return errDamagedSpool
		}
		body := make([]byte, length)
		if _, err := p.file.ReadAt(body, p.replayed+spoolHeadBytes); err != nil {
			return err
		}
		if xxhash.Sum64(body) != sum {
			return errDamagedSpool
		}
		batch := db.NewBatch()
		err := batch.SetRepr(body)
		if err == nil {
			err = db.commit(batch)
		}
		if err = errors.Join(err, batch.Close()); err != nil {
			return err
		}
		p.replayed += spoolHeadBytes + int64(length)
	}
	return nil
}

// discard deletes the spool, after the writer has stopped using it.
func (p *spool) discard() {
	s := p.store
	if s.startTask(func(state.View) error { s.spool.Store(nil); return nil })(context.Background()) != nil {
		return // the store has stopped, and the next start deletes the directory
	}
	if p.file != nil {
		_ = p.file.Close()
	}
	s.removeDraft(p.dir, p.serial)
}

// removeDraft deletes a directory with a serial number. After an error, Prune tries again.
func (s *Store) removeDraft(dir string, serial uint64) {
	if s.fs.RemoveAll(dir) != nil {
		s.files.retryDeletion(&checkpoint{serial: serial, dir: dir})
		return
	}
	s.files.forgetSerial(serial)
}

// Verify reads all values of the live database at a limited rate. If they are right, the damage is [Mended] afterwards.
// Otherwise, Verify returns an error, and the damage has the severity that it has found.
//
// It reads links to the files, because the live database has deleted files open, and intact copies of blocks in its cache.
func (s *Store) Verify(ctx context.Context) error {
	var (
		seen *finding
		id   state.ValuesID
		dir  string
	)
	serial := s.files.newSerial()
	if err := s.startTask(func(view state.View) (err error) {
		seen, id = s.finding.Load(), view.ValuesID()
		switch db := s.live.Load(); {
		case id.IsZero():
			s.replaceLive(nil)
			s.isLiveLost = false
		case db == nil:
			err = s.damageError(errLiveLost)
		default:
			dir, err = s.saveLive(db, id, draftPrefix)
		}
		return err
	})(context.WithoutCancel(ctx)); err != nil || id.IsZero() { // without the task's result, its directory would stay
		if s.files.forgetSerial(serial); err == nil {
			s.markMended(seen)
		}
		return err
	}
	defer s.removeDraft(dir, serial)
	db, err := s.openDatabase(dir, id, asProbe)
	if err == nil {
		err = db.scan(id, limitRate(ctx, maxBytesPerSecond, func(_, _ []byte) error { return nil }))
		db.release()
	}
	switch {
	case err == nil:
		s.markMended(seen)
	case isUnreadable(err):
		s.noteDamage(BrokenFile, err)
		return s.damageError(err)
	}
	return s.noteWrongValues(err)
}

// FinishRepair forgets [Mended] damage, and deletes the damaged files. The caller must have stored a snapshot since the damage
// became mended. The result is false if new damage was found meanwhile.
func (s *Store) FinishRepair() bool {
	if !s.forgetDamage(Mended) {
		return false
	}
	s.files.releaseOlderSnapshots()
	s.TryPrune()
	return true
}
