package history

import (
	"errors"
	"fmt"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains the store's part of a copy, on both nodes.

const (
	// pageBytes limits the records of a page. Commands use the same connection, so pages must be small. A larger record
	// gets a page of its own.
	pageBytes = 1 << 20
	// maxRecordBytes limits that record. A frame between nodes can have 32 MiB.
	maxRecordBytes = 31 << 20
	// maxRowsPerPage limits how many rows a node examines for one page, and maxSkippedPerPage how many it fails to send.
	maxRowsPerPage    = 100_000
	maxSkippedPerPage = 100
	// copyTimeout limits the time for one request. Implementations of [Host] return an error earlier if the node doesn't
	// answer at all.
	copyTimeout = 5 * time.Minute
)

func positionToProto(p state.RunEnd) *limpetv1.HistoryPosition {
	return &limpetv1.HistoryPosition{Instant: int64(p.At), RunId: string(p.Run)}
}

func positionFromProto(p *limpetv1.HistoryPosition) state.RunEnd {
	return state.RunEnd{At: state.Instant(p.GetInstant()), Run: state.RunID(p.GetRunId())}
}

// AnswerCopy answers the request of another node's [Copier]. The caller must first wait for the request's instant.
func (s *Store) AnswerCopy(r *limpetv1.HistoryCopyRequest) *limpetv1.HistoryCopyAnswer {
	end := positionFromProto(r.GetBefore())
	span := timeRange{state.Instant(r.GetFrom()), end.At}
	answer := &limpetv1.HistoryCopyAnswer{IsComplete: s.coverage.get().isCompleteFrom(span.from)}
	var err error
	switch {
	case span.from < 0 || span.from > span.to:
		err = fmt.Errorf("the range from %d to %d is invalid", span.from, span.to)
	case s.disk != nil && !s.disk.isIndexed():
		err = errNotIndexed
	case r.GetDigests() != nil:
		err = s.answerDigests(span, r.GetDigests().GetShift(), answer)
	case r.GetRecords() != nil:
		err = s.answerRecords(span.from, end, r.GetRecords(), answer)
	default:
		err = ErrOldVersion
	}
	if err != nil {
		return &limpetv1.HistoryCopyAnswer{Error: err.Error()}
	}
	return answer
}

func (s *Store) answerDigests(r timeRange, shift uint32, answer *limpetv1.HistoryCopyAnswer) error {
	if r.from == r.to || uint64(r.to-1-r.from)>>shift >= maxParts || shift > 62 {
		return fmt.Errorf("the range from %d to %d can't be divided into parts of 2^%d ns", r.from, r.to, shift)
	}
	parts, err := s.digests(r, shift)
	for _, d := range parts {
		answer.Digests = append(answer.Digests, &limpetv1.HistoryDigest{Count: d.count, Hash: d.hash})
	}
	return err
}

func (s *Store) answerRecords(from state.Instant, end state.RunEnd, wanted *limpetv1.HistoryCopyRequest_Records, answer *limpetv1.HistoryCopyAnswer) error {
	known := slices.Sorted(slices.Values(wanted.GetKnown()))
	w, size := s.newWalk(before(end)), 0
	for rows := 0; ; rows++ {
		if size >= pageBytes || rows == maxRowsPerPage || len(answer.GetSkipped()) == maxSkippedPerPage {
			break
		}
		e := w.next()
		if e == nil || e.End.At < from {
			return w.err()
		}
		if _, isKnown := slices.BinarySearch(known, hashPosition(e.End)); !isKnown && e.FinishedWall >= wanted.GetMinWall() {
			record := w.readEncoded()
			if record == nil || len(record) > maxRecordBytes {
				answer.Skipped = append(answer.Skipped, positionToProto(e.End))
			} else if size > 0 && size+len(record) > pageBytes {
				break
			} else {
				answer.Records, size = append(answer.Records, record), size+len(record)
			}
		}
		end = e.End
	}
	answer.Next = positionToProto(end)
	return w.err()
}

// readEncoded is like read, but returns the encoded record. It returns nil if the record can't be read.
func (w *walk) readEncoded() []byte {
	r, _ := w.read()
	if r.record == nil && r.run != nil {
		return r.run.Encode(nil)
	}
	return r.record
}

// hashesOf returns the hashes of the positions of all records in a range.
func (s *Store) hashesOf(r timeRange) (hashes []uint64) {
	w := s.newWalk(before(state.RunEnd{At: r.to}))
	for e := w.next(); e != nil && e.End.At >= r.from; e = w.next() {
		hashes = append(hashes, hashPosition(e.End))
	}
	return hashes
}

var errNotIndexed = errors.New("the node has not opened and indexed all files of its history yet")

// checkReadyForCopies returns an error if digests would be slow, if the store may have records that it can't see, or if
// it can't write.
func (s *Store) checkReadyForCopies() error {
	if s.disk != nil && !s.disk.isIndexed() {
		return errNotIndexed
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.diskStuck {
		return errors.New("the disk does not accept writes")
	}
	return nil
}

// minWall returns the time, in Unix nanoseconds, before which runs are too old for the store.
func (s *Store) minWall() int64 { return time.Now().Add(-s.cfg.MaxAge).UnixNano() }

// lastPosition returns the position of the latest record.
func (s *Store) lastPosition() (last state.RunEnd) {
	if unwritten := s.listUnwritten(); len(unwritten) > 0 {
		last = state.EndOf(unwritten[len(unwritten)-1].Run)
	}
	return laterOf(last, s.disk.lastPosition())
}

// stopCopyingIfFull excludes the records before a position from all copies if the store is almost full, and has no older
// records that could make room for them.
func (s *Store) stopCopyingIfFull(p state.RunEnd) {
	var isFull bool
	if s.disk == nil {
		s.mu.Lock()
		isFull = s.unwrittenBytes > s.maxBytesInMemory()/filesPerStore*(filesPerStore-1) && !state.EndOf(s.unwrittenRuns[0].Run).Before(p)
		s.mu.Unlock()
	} else {
		_, total := s.disk.size()
		isFull = total > s.disk.maxBytes()-max(s.disk.targetFileSize(), 2*pageBytes) &&
			!slices.ContainsFunc(s.disk.oldestFiles(), func(f *historyFile) bool { return f.content().last.Before(p) })
	}
	if isFull {
		s.coverage.keepFrom(p.At + 1)
	}
}

func (s *Store) countCopied(runs int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.copiedRuns += runs
}

func (s *Store) countFailedCopy() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failedCopies++
}
