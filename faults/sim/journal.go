package sim

import (
	"bytes"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/cluster/logstore/journal"
)

// journalSize is the size of a journal file in bytes. It is small, so that journal files are often filled and emptied.
const journalSize = 8 * 4096

// journaledLog is the log of a node. Like on a real disk, new entries are first written to a journal, and later moved
// to the store.
type journaledLog struct {
	*journal.Store

	disk *openDisk
}

// openLog opens the log of the node with the journal files on its disk.
func (o *openDisk) openLog() (raft.LogStore, error) {
	s, err := journal.New(o.openJournalFiles(), journalSize, o)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", cluster.ErrDisk, err)
	}
	return journaledLog{s, o}, nil
}

// openJournalFiles returns the journal files with the data that the previous process has synced.
func (o *openDisk) openJournalFiles() (files [journal.Files]journal.File) {
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	for i := range files {
		if o.disk.journals[i] == nil {
			o.disk.journals[i] = journal.NewFileContent(journalSize)
		}
		files[i] = &journalFile{disk: o, durableData: o.disk.journals[i], visibleData: bytes.Clone(o.disk.journals[i])}
	}
	return files
}

// StoreLog implements raft.LogStore.
func (j journaledLog) StoreLog(l *raft.Log) error { return j.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (j journaledLog) StoreLogs(logs []*raft.Log) error {
	if j.disk.isClosed() {
		return errDiskFull
	}
	for _, l := range logs {
		j.disk.onWrite(l)
	}
	err := j.Store.StoreLogs(logs)
	if err == nil || j.disk.isClosed() {
		for _, l := range logs {
			j.disk.onWriteEnd(l, err == nil)
		}
	}
	return err
}

// journalFile is a file in memory. After a crash, it contains only data that was synced.
type journalFile struct {
	disk          *openDisk
	durableData   []byte // guarded by disk.mu
	visibleData   []byte
	unsyncedSpans []span
}

// span is a range of bytes in a file.
type span struct{ from, to int64 }

// ReadAt implements io.ReaderAt.
func (f *journalFile) ReadAt(p []byte, at int64) (int, error) {
	if n := copy(p, f.visibleData[at:]); n < len(p) {
		return n, io.ErrUnexpectedEOF
	}
	return len(p), nil
}

// WriteAt implements io.WriterAt.
func (f *journalFile) WriteAt(p []byte, at int64) (int, error) {
	f.unsyncedSpans = append(f.unsyncedSpans, span{at, at + int64(len(p))})
	return copy(f.visibleData[at:], p), nil
}

// Sync implements [journal.File].
func (f *journalFile) Sync() error {
	return f.disk.write(func() error {
		for _, s := range f.unsyncedSpans {
			copy(f.durableData[s.from:s.to], f.visibleData[s.from:s.to])
		}
		f.unsyncedSpans = nil
		return nil
	})
}

// Close implements io.Closer.
func (*journalFile) Close() error { return nil }

// Name implements journal.File.
func (*journalFile) Name() string { return "journal" }
