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

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file creates checkpoints from rows, and sends rows to other nodes. A transfer has a connection of its own:
//
//	sender                     receiver
//	the ID of the values  -->
//	                      <--  "have", which ends the transfer, or "send"
//	the compressed rows   -->
//	                      <--  "have", when the checkpoint is verified and synced
//
// Each answer is a line. Any other line is the receiver's error. The receiver offers the rows that it has already before it
// says "send"; see compare.go.
const (
	answerHave, answerSend = "have", "send"
	maxAnswerBytes         = 64 << 10

	// maxBytesPerSecond limits transfers and repairs, which share the disk and the network with the log.
	maxBytesPerSecond = 64 << 20
	// maxSilence limits how long a transfer may make no progress. The receiver is silent while it syncs.
	maxSilence = 30 * time.Second
	// bytesPerSilentSecond lengthens the waits for the first and the last answer. Before them, the receiver deletes an older
	// checkpoint, or opens and links each of the new tables.
	bytesPerSilentSecond = 1 << 30
	// progressLogInterval is the time between two log lines about a long transfer.
	progressLogInterval = 10 * time.Second
	// keepReceivedFor is how long a received checkpoint waits for its snapshot. Each call of Send renews it.
	keepReceivedFor = time.Hour
	// rememberTooLargeFor is how long a transfer that didn't fit determines the room that the next ones need.
	rememberTooLargeFor = time.Hour
	// receivedTableBytes is the size of the files of a received checkpoint.
	receivedTableBytes = 32 << 20
)

// Send makes sure that the node at the other end of conn has a checkpoint with the values id. It closes conn. The deadlines
// of conn must limit the time without progress, and not the whole time.
func (s *Store) Send(ctx context.Context, conn net.Conn, id state.ValuesID) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer func() {
		if _ = conn.Close(); err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	longSilence := maxSilence + time.Duration(id.Bytes/bytesPerSilentSecond)*time.Second
	if err := conn.SetDeadline(time.Now().Add(longSilence)); err != nil {
		return err
	}
	if _, err := conn.Write(appendID(nil, id)); err != nil {
		return err
	}
	answers := bufio.NewReaderSize(conn, maxAnswerBytes)
	first, err := readAnswer(answers)
	if first.isDone || err != nil {
		return err
	}
	_ = conn.SetReadDeadline(time.Now().Add(maxSilence)) // it fails only if conn is closed, which the next read reports
	offers, outcome := make(chan *offer, 2*maxOpenOffers), make(chan error, 1)
	go func() { // the receiver can refuse at any time
		outcome <- readRemainingAnswers(ctx, answers, first, offers)
		_ = conn.Close()
	}()
	out := newRowSender(ctx, conn, offers)
	if err = s.scanCheckpoint(ctx, id, maxComparedPerSecond, out.add); err != nil && out.err == nil { // the error is this node's own
		return err
	}
	if out.close() != nil {
		longSilence = time.Second // the receiver's reason may be on its way
	}
	_ = conn.SetReadDeadline(time.Now().Add(longSilence))
	return <-outcome
}

// readRemainingAnswers passes the receiver's offers on, beginning with first, and closes offers after the last one. It returns nil
// when the receiver has the values.
func readRemainingAnswers(ctx context.Context, answers *bufio.Reader, first answer, offers chan<- *offer) (err error) {
	a := first
	for ; a.offer != nil && ctx.Err() == nil; a, err = readAnswer(answers) {
		select {
		case offers <- a.offer:
		case <-ctx.Done():
		}
	}
	close(offers)
	if err == nil && !a.isDone {
		a, err = readAnswer(answers)
	}
	if err == nil && !a.isDone {
		err = errors.New("the other node has asked for the rows twice")
	}
	return err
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
			return s.scanCheckpoint(ctx, id, maxBytesPerSecond, func(key, value []byte) error {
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

// answer is a line of the receiver. The zero value means "send".
type answer struct {
	isDone bool // whether the receiver has the values
	offer  *offer
}

// readAnswer reads a line of the receiver.
func readAnswer(answers *bufio.Reader) (answer, error) {
	raw, err := answers.ReadSlice('\n')
	if err != nil {
		return answer{}, err
	}
	line := strings.TrimSuffix(string(raw), "\n")
	if line == answerHave || line == answerSend {
		return answer{isDone: line == answerHave}, nil
	}
	if o, ok := parseOffer(line); ok {
		return answer{offer: o}, nil
	}
	return answer{}, fmt.Errorf("the other node reports: %s", line)
}

// scanCheckpoint passes the rows of the checkpoint with the values id to visit, at a limited rate, and verifies them.
func (s *Store) scanCheckpoint(ctx context.Context, id state.ValuesID, bytesPerSecond int64, visit rowVisitor) error {
	var visitErr error
	db, err := s.openCheckpoint(id, asSource)
	if err == nil {
		defer db.release()
		err = db.scan(id, limitRate(ctx, bytesPerSecond, func(key, value []byte) error {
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

// limitRate returns a visitor that passes up to bytesPerSecond to visit, until ctx ends.
func limitRate(ctx context.Context, bytesPerSecond int64, visit rowVisitor) rowVisitor {
	burstBegan, bytes := time.Now(), 0
	return func(key, value []byte) error {
		const burstBytes = 1 << 20
		if bytes += len(key) + len(value); bytes >= burstBytes {
			if err := sleep(ctx, time.Duration(bytes)*time.Second/time.Duration(bytesPerSecond)-time.Since(burstBegan)); err != nil {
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
	id, line := parseID(raw), answerHave
	if id.IsZero() { // see SendDrop
		s.DropReceived()
	} else if err := s.receiveTransfer(conn, from, id); err != nil {
		s.cfg.Log.Warn("failed to receive stored state", "from", from, "error", err)
		line = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	_, _ = io.WriteString(conn, line+"\n") // without an answer, the sender tries again
}

// receiveTransfer creates the checkpoint with the values id from the rows of a sender, unless it exists. If the connection breaks,
// the rows stay for the next transfer.
func (s *Store) receiveTransfer(sender net.Conn, from string, id state.ValuesID) (err error) {
	conn := &watchedConn{Conn: sender}
	partial, end := s.beginTransfer(conn, from)
	defer func() { end(err == nil) }()
	var own *database
	// The newest checkpoint may come from a transfer whose snapshot never followed. It must go first if the disk needs its room.
	if !s.files.newestValues().IsZero() && s.checkRoomBeside(partial, uint64(id.Bytes)) == nil {
		own = s.openNewestCheckpoint(id)
	}
	defer func() {
		if own != nil {
			own.release()
		}
	}()
	if s.awaitSnapshot(id) {
		return nil
	}
	s.cfg.Log.Info("receiving stored state", "from", from, "bytes", id.Bytes)
	if err := s.makeRoomFor(id, partial); err != nil { // before the answer, because the sender's writes can't wait for long
		partial.removeTablesUpTo([]byte(afterValues))
		return err
	}
	if own == nil {
		own = s.openNewestCheckpoint(id)
	}
	in := newRowReceiver(conn, id, partial.rowsWith(own))
	defer in.close()
	if err = s.receiveRows(id, in, partial); err == nil && in.reusedBytes > 0 {
		s.cfg.Log.Info("received stored state, and reused the unchanged part of this node's files", "bytes", id.Bytes, "reused_bytes", in.reusedBytes)
	}
	return err
}

// openNewestCheckpoint returns the newest checkpoint for reading. It returns nil without a checkpoint, with damage, or if the
// checkpoint has the wanted values already.
func (s *Store) openNewestCheckpoint(wanted state.ValuesID) *database {
	id := s.files.newestValues()
	if id.IsZero() || id == wanted || s.needsRepair() {
		return nil
	}
	db, _ := s.openCheckpoint(id, asSource) // the sender has all rows anyway
	return db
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
	return s.receiveStream(id, stream)
}

// receiveStream is like Receive, but always reads the stream.
func (s *Store) receiveStream(id state.ValuesID, stream io.Reader) error {
	s.dropPartialCopy()
	if err := s.makeRoomFor(id, nil); err != nil {
		return err
	}
	return s.receiveRows(id, stream, nil)
}

// makeRoomFor deletes older checkpoints before the values id arrive. It returns an error if they are known not to fit. partial may be nil.
func (s *Store) makeRoomFor(id state.ValuesID, partial *partialCopy) error {
	// After damage, an older checkpoint may be the only intact copy, and the stream may still fail.
	if !s.needsRepair() || s.checkRoomBeside(partial, uint64(id.Bytes)) != nil {
		s.files.releaseOlderSnapshots()
	}
	s.TryPrune()
	// Only an attempt shows how well the values compress. But the next one shouldn't fill the disk again to no avail.
	if last := s.tooLarge.Load(); last != nil && time.Since(last.at) < rememberTooLargeFor {
		return s.checkRoomBeside(partial, uint64(last.diskPerByte*float64(id.Bytes)))
	}
	return nil
}

// checkRoomBeside returns an error unless new tables with these bytes fit. They take over the room of partial, which may be nil.
func (s *Store) checkRoomBeside(partial *partialCopy, bytes uint64) error {
	return s.checkRoom(bytes - min(bytes, partial.size()) + receivedTableBytes)
}

// receiveRows creates the checkpoint with the values id from a stream. It deletes each table of partial when new tables cover its
// rows. If the stream breaks, the new tables move into partial. partial may be nil.
//
//nolint:contextcheck,nolintlint // the caller ends it through the stream
func (s *Store) receiveRows(id state.ValuesID, stream io.Reader, partial *partialCopy) error {
	progress := &receipt{expected: id.Bytes}
	s.receipt.Store(progress)
	defer s.receipt.CompareAndSwap(progress, nil)
	return s.build(state.ValuesID{}, id, func(db *database) error {
		tables, loggedAt := &tableBuilder{db: db, replaced: partial}, time.Now()
		var writeErr error
		err := readStream(stream, id, func(key, value []byte) error {
			if received := progress.received.Add(int64(len(value))); time.Since(loggedAt) >= progressLogInterval {
				s.cfg.Log.Info("still receiving stored state", "received_bytes", received, "bytes", id.Bytes)
				loggedAt = time.Now()
			}
			writeErr = tables.add(key, value)
			return writeErr
		})
		if errors.Is(err, clusterapi.ErrNoRoom) {
			s.tooLarge.Store(&lackOfRoom{time.Now(), float64(sizeOf(tables.tables)) / float64(max(1, progress.received.Load()))})
		}
		closeErr := tables.closeTable()
		switch {
		case err == nil && closeErr == nil && len(tables.tables) > 0:
			return db.Ingest(context.Background(), tables.paths())
		case writeErr != nil || closeErr != nil || errors.Is(err, state.ErrWrongValues):
			partial.removeTablesUpTo([]byte(afterValues))
		default:
			partial.addTables(tables.tables)
		}
		return errors.Join(err, closeErr)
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
	db       *database
	replaced *partialCopy // loses its tables as new ones cover their rows; may be nil
	tables   []receivedTable
	table    *sstable.Writer // nil between two tables
	bytes    int             // size of the rows in table
}

// receivedTable is a file from a tableBuilder.
type receivedTable struct {
	path    string
	lastKey []byte
	size    uint64 // in bytes; 0 until the table is closed
}

func sizeOf(tables []receivedTable) (bytes uint64) {
	for _, t := range tables {
		bytes += t.size
	}
	return bytes
}

func (b *tableBuilder) paths() (paths []string) {
	for _, t := range b.tables {
		paths = append(paths, t.path)
	}
	return paths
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
	last := &b.tables[len(b.tables)-1].lastKey
	*last = append((*last)[:0], key...)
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
	path := s.fs.PathJoin(b.db.dir, fmt.Sprintf("received-%d%s", len(b.tables), tableSuffix))
	file, err := options.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: bytesPerSync})
	b.table = sstable.NewWriter(objstorageprovider.NewFileWritable(file), options.MakeWriterOptions(bottomLevel, b.db.TableFormat()))
	b.tables, b.bytes = append(b.tables, receivedTable{path: path}), 0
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
	b.replaced.removeTablesUpTo(b.tables[len(b.tables)-1].lastKey)
	meta, err := table.Metadata()
	if err == nil {
		b.tables[len(b.tables)-1].size = meta.Size
	}
	return err
}
