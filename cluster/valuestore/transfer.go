package valuestore

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// This file creates checkpoints from rows, and sends rows to other nodes. A transfer has a connection of its own:
//
//	sender                     receiver
//	the ID of the values  -->
//	                      <--  "have", which ends the transfer, or "send"
//	the compressed rows   -->
//	                      <--  "have", when the checkpoint is verified and synced
//
// Each answer is a line. Any other line is the receiver's error.
const (
	answerHave, answerSend = "have", "send"
	maxAnswerBytes         = 4 << 10

	// maxBytesPerSecond limits transfers and checks, which share the disk and the network with the log.
	maxBytesPerSecond = 64 << 20
	// maxSilence limits how long a transfer may make no progress. The receiver is silent while it syncs.
	maxSilence = 30 * time.Second
	// progressLogInterval is the time between two log lines about a long transfer.
	progressLogInterval = 10 * time.Second
	// keepReceivedFor is how long a received checkpoint waits for its snapshot. A restore first waits for the slowest node.
	keepReceivedFor = time.Hour
	// rememberTooLargeFor is how long a transfer that didn't fit determines the room that the next ones need.
	rememberTooLargeFor = time.Hour
	// receivedTableBytes is the size of the files of a received checkpoint.
	receivedTableBytes = 32 << 20
)

// Send makes sure that the node at the other end of conn has a checkpoint with the values id. It closes conn. The deadlines
// of conn must limit the time without progress, and not the whole time.
func (s *Store) Send(ctx context.Context, conn net.Conn, id state.ValuesID) (err error) {
	defer func() {
		if _ = conn.Close(); err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if err := conn.SetDeadline(time.Now().Add(maxSilence)); err != nil {
		return err
	}
	if _, err := conn.Write(appendID(nil, id)); err != nil {
		return err
	}
	answers := bufio.NewReader(io.LimitReader(conn, maxAnswerBytes))
	if isDone, err := readAnswer(answers); isDone || err != nil {
		return err
	}
	outcome := make(chan error, 1)
	go func() { // the receiver can refuse at any time
		isDone, err := readAnswer(answers)
		if err == nil && !isDone {
			err = errors.New("the other node has asked for the rows twice")
		}
		outcome <- err
		_ = conn.Close()
	}()
	out := compress.Snapshot(conn)
	var writeErr error
	err = writeStream(writerFunc(func(p []byte) (n int, _ error) {
		n, writeErr = out.Write(p)
		return n, writeErr
	}), func(visit rowVisitor) error { return s.scanCheckpoint(ctx, id, visit) })
	if err != nil && writeErr == nil { // the error is this node's own
		return err
	}
	if err := out.Close(); err != nil {
		_ = conn.SetReadDeadline(time.Now().Add(time.Second)) // the receiver's reason may be on its way
	}
	return <-outcome
}

// CopyTo is like Send, for the store of another data directory. It calls progress with the bytes that it has copied so far.
func (s *Store) CopyTo(ctx context.Context, other *Store, id state.ValuesID, progress func(bytes int64)) error {
	if id.IsZero() {
		return nil
	}
	in, out := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		var copied int64
		out.CloseWithError(writeStream(out, func(visit rowVisitor) error {
			return s.scanCheckpoint(ctx, id, func(key, value []byte) error {
				copied += int64(len(value))
				progress(copied)
				return visit(key, value)
			})
		}))
	}()
	err := other.Receive(id, in)
	_ = in.Close()
	<-written
	return err
}

type writerFunc func([]byte) (int, error)

// Write implements io.Writer.
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// readAnswer reads a line of the receiver. isDone is true if the receiver has the values.
func readAnswer(answers *bufio.Reader) (isDone bool, err error) {
	line, err := answers.ReadString('\n')
	if line = strings.TrimSuffix(line, "\n"); err == nil && line != answerHave && line != answerSend {
		err = fmt.Errorf("the other node reports: %s", line)
	}
	return err == nil && line == answerHave, err
}

// scanCheckpoint passes the rows of the checkpoint with the values id to visit, at a limited rate, and verifies them.
func (s *Store) scanCheckpoint(ctx context.Context, id state.ValuesID, visit rowVisitor) error {
	var visitErr error
	db, err := s.openCheckpoint(id, asSource)
	if err == nil {
		defer db.release()
		err = db.scan(id, limitRate(ctx, func(key, value []byte) error {
			visitErr = visit(key, value)
			return visitErr
		}))
	}
	switch {
	case visitErr != nil:
	case errors.Is(err, state.ErrWrongValues):
		s.noteDamage(Suspected, state.ErrWrongValues)
	case isUnreadable(err):
		s.noteDamage(Suspected, err)
		return s.damageError(err)
	}
	return err
}

// scan passes all rows to visit. Then it returns an error unless they were the values id.
func (d *database) scan(id state.ValuesID, visit rowVisitor) error {
	rows, err := d.newValueIterator()
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }() // visitRows returns the same error
	return visitRows(rows, id, visit)
}

// limitRate returns a visitor that passes up to maxBytesPerSecond to visit, until ctx ends.
func limitRate(ctx context.Context, visit rowVisitor) rowVisitor {
	burstBegan, bytes := time.Now(), 0
	return func(key, value []byte) error {
		const burstBytes = 1 << 20
		if bytes += len(key) + len(value); bytes >= burstBytes {
			if err := sleep(ctx, time.Duration(bytes)*time.Second/maxBytesPerSecond-time.Since(burstBegan)); err != nil {
				return err
			}
			burstBegan, bytes = time.Now(), 0
		}
		return visit(key, value)
	}
}

// sleep waits for d, and returns an error if ctx has ended.
func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// Serve answers [Store.Send] of the node from, and closes conn.
func (s *Store) Serve(conn net.Conn, from string) {
	defer func() { _ = conn.Close() }()
	var raw [idBytes]byte
	if conn.SetDeadline(time.Now().Add(maxSilence)) != nil {
		return
	}
	if _, err := io.ReadFull(conn, raw[:]); err != nil {
		return
	}
	id, answer := parseID(raw), answerHave
	if id.IsZero() { // see SendDrop
		s.DropReceived()
	} else if !s.awaitSnapshot(id) {
		s.cfg.Log.Info("receiving stored state", "from", from, "bytes", id.Bytes)
		_, err := io.WriteString(conn, answerSend+"\n")
		if err == nil {
			err = s.Receive(id, compress.ReadSnapshot(conn))
		}
		if err != nil {
			s.cfg.Log.Warn("failed to receive stored state", "from", from, "error", err)
			answer = strings.ReplaceAll(err.Error(), "\n", "; ")
		}
	}
	_, _ = io.WriteString(conn, answer+"\n") // without an answer, the sender tries again
}

// awaitSnapshot reports whether there is a usable checkpoint with the values id, and keeps it until its snapshot arrives. Other
// checkpoints stop waiting, so that failed attempts don't fill the disk.
func (s *Store) awaitSnapshot(id state.ValuesID) (exists bool) {
	x, canReuse := &s.files, s.canReuse(id)
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, c := range x.checkpoints {
		c.keepUntil = time.Time{}
	}
	c := x.newest(id)
	if x.mayDelete = true; c != nil {
		c.keepUntil = time.Now().Add(keepReceivedFor)
	}
	return c != nil && canReuse
}

// receipt is the progress of one call of Receive, in bytes.
type receipt struct {
	received atomic.Int64
	expected int64
}

// lackOfRoom describes a call of Receive that has run out of room.
type lackOfRoom struct {
	at          time.Time
	diskPerByte float64 // size of the files, divided by the size of their values
}

// Receive creates a checkpoint from a stream with the values id, unless it exists. It returns an error, and keeps nothing, if the stream has
// other values, or if the disk would become too full. The checkpoint waits an hour for its snapshot.
//
//nolint:contextcheck,nolintlint // the caller ends it through the stream
func (s *Store) Receive(id state.ValuesID, stream io.Reader) error {
	if s.awaitSnapshot(id) {
		return nil
	}
	return s.receiveRows(id, stream)
}

// receiveRows is like Receive, but always reads the stream.
func (s *Store) receiveRows(id state.ValuesID, stream io.Reader) error {
	// After damage, an older checkpoint may be the only intact copy, and the stream may still fail.
	if !s.needsRepair() || s.checkRoom(uint64(id.Bytes)+receivedTableBytes) != nil {
		s.files.releaseOlderSnapshots()
	}
	s.TryPrune()
	// Only an attempt shows how well the values compress. But the next one shouldn't fill the disk again to no avail.
	if last := s.tooLarge.Load(); last != nil && time.Since(last.at) < rememberTooLargeFor {
		if err := s.checkRoom(uint64(last.diskPerByte*float64(id.Bytes)) + receivedTableBytes); err != nil {
			return err
		}
	}
	progress := &receipt{expected: id.Bytes}
	s.receipt.Store(progress)
	defer s.receipt.CompareAndSwap(progress, nil)
	return s.build(state.ValuesID{}, id, func(db *database) error {
		tables, loggedAt := &tableBuilder{db: db}, time.Now()
		err := readStream(stream, id, func(key, value []byte) error {
			if received := progress.received.Add(int64(len(value))); time.Since(loggedAt) >= progressLogInterval {
				s.cfg.Log.Info("still receiving stored state", "received_bytes", received, "bytes", id.Bytes)
				loggedAt = time.Now()
			}
			return tables.add(key, value)
		})
		if errors.Is(err, clusterapi.ErrNoRoom) {
			s.tooLarge.Store(&lackOfRoom{time.Now(), float64(tables.written) / float64(max(1, progress.received.Load()))})
		}
		if err = errors.Join(err, tables.closeTable()); err != nil || len(tables.paths) == 0 {
			return err
		}
		return db.Ingest(context.Background(), tables.paths)
	})
}

// Derive creates the checkpoint with the values id, unless it exists. It applies writes to a copy of the checkpoint base.
// The checkpoint waits an hour for its snapshot.
func (s *Store) Derive(base state.ValuesID, writes []state.ValueWrite, id state.ValuesID) error {
	release, exists := s.Hold(id)
	if release(); exists && s.canReuse(id) {
		return nil
	}
	if err := s.checkRoom(uint64(max(0, id.Bytes-base.Bytes))); err != nil {
		return err
	}
	return s.build(base, id, func(db *database) error { return db.write(writes) })
}

// build lets fill change a copy of the checkpoint base, and turns the result into the checkpoint with the values id.
func (s *Store) build(base, id state.ValuesID, fill func(*database) error) error {
	db, err := s.openCopy(base, asDraft)
	if err != nil {
		return err
	}
	draftSerial := s.files.newSerial()
	isVerified := s.files.isVerified(base)
	err = db.run(func() error {
		defer db.release()
		if err := fill(db); err != nil {
			return err
		}
		return db.seal(id)
	})
	if err != nil {
		defer s.files.forgetSerial(draftSerial)
		return errors.Join(err, s.fs.RemoveAll(db.dir))
	}
	c := &checkpoint{id: id, draftSerial: draftSerial, keepUntil: time.Now().Add(keepReceivedFor)}
	if isVerified {
		c.verifiedUntil = c.keepUntil
	}
	defer s.files.applyEarlierDrop(c)
	return s.publish(db.dir, c)
}

// tableBuilder writes sorted rows straight into table files, which then need no compaction.
type tableBuilder struct {
	db    *database
	paths []string
	table *sstable.Writer // nil between two tables
	bytes int             // size of the rows in table

	written uint64 // size of the closed tables
}

func (b *tableBuilder) add(key, value []byte) error {
	if b.table == nil {
		if err := b.openTable(); err != nil {
			return err
		}
	}
	if err := b.table.Set(key, value); err != nil {
		return err
	}
	if b.bytes += len(key) + len(value); b.bytes >= receivedTableBytes {
		return b.closeTable()
	}
	return nil
}

func (b *tableBuilder) openTable() error {
	s, options := b.db.store, b.db.options
	if err := cmp.Or(s.stop.err(), s.checkRoom(0)); err != nil {
		return err
	}
	path := s.fs.PathJoin(b.db.dir, fmt.Sprintf("received-%d%s", len(b.paths), tableSuffix))
	file, err := options.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: bytesPerSync})
	b.table = sstable.NewWriter(objstorageprovider.NewFileWritable(file), options.MakeWriterOptions(bottomLevel, b.db.TableFormat()))
	b.paths, b.bytes = append(b.paths, path), 0
	return nil
}

// closeTable completes and syncs the current table, if there is one.
func (b *tableBuilder) closeTable() error {
	table := b.table
	if b.table = nil; table == nil {
		return nil
	}
	if err := table.Close(); err != nil {
		return err
	}
	meta, err := table.Metadata()
	if err == nil {
		b.written += meta.Size
	}
	return err
}
