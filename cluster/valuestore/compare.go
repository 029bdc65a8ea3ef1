package valuestore

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"

	"github.com/klauspost/compress/s2"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file leaves the rows out of a transfer that the receiver has already: from a broken transfer, or from before its absence.
//
// Each node takes its snapshots at other entries, so a new leader sends other values than the former one, and can't simply
// continue at the last key. Instead, the receiver cuts the stream of its own rows into pieces, and offers each in a line with its
// last key, its length and its hash. The line "send" follows the last offer. The sender compares its rows up to the same key, and
// writes a compressed stream of instructions:
//
//	"k"                 keep the oldest open offer: its rows follow in the stream of rows
//	"s"                 skip that offer
//	"b" LENGTH BYTES    these bytes follow in the stream of rows
//
// The result is exactly the stream of an ordinary transfer. The receiver verifies it in the same way, and writes new tables from
// it. So a wrong or damaged row of the receiver is replaced, and no deleted row stays in a file.
const (
	keepOffer, skipOffer, addBytes = 'k', 's', 'b'

	offerPrefix = "rows "
	offerFormat = offerPrefix + "%x %d %x"
	// pieceBytes is the length from which a piece ends. One changed row makes the sender send its whole piece.
	pieceBytes = 64 << 10
	// maxOpenOffers and maxOpenBytes limit the pieces that the receiver keeps in memory until the sender has decided. A row can have
	// many megabytes, and the last piece may exceed maxOpenBytes.
	maxOpenOffers, maxOpenBytes = 32, 8 << 20
	// maxComparedPerSecond limits how fast both nodes read their rows. Only the rows that are sent count for maxBytesPerSecond.
	maxComparedPerSecond = 4 * maxBytesPerSecond
)

// offer describes a piece of the receiver's rows. It begins after the last key of the previous offer.
type offer struct {
	lastKey []byte
	length  int
	hash    []byte
}

func parseOffer(line string) (_ *offer, ok bool) {
	if !strings.HasPrefix(line, offerPrefix) {
		return nil, false
	}
	o := &offer{}
	_, err := fmt.Sscanf(line, offerFormat, &o.lastKey, &o.length, &o.hash)
	return o, err == nil
}

// hashPiece uses SHA-256, because users choose the values, and could make two of them collide under a weaker hash.
func hashPiece(piece []byte) []byte {
	sum := sha256.Sum256(piece)
	return sum[:]
}

// rowSender writes the rows of a transfer, except those that the receiver has offered.
type rowSender struct {
	out   *s2.Writer
	write rowVisitor // writes its second argument to out, at a limited rate
	err   error      // the first error of out

	offers  <-chan *offer
	current *offer // nil if no offer is open
	length  int    // of this node's rows in the range of current
	unsent  []byte
}

func newRowSender(ctx context.Context, conn net.Conn, offers <-chan *offer) *rowSender {
	s := &rowSender{out: compress.Snapshot(conn), offers: offers}
	s.write = limitRate(ctx, maxBytesPerSecond, func(_, b []byte) error {
		_, err := s.out.Write(b)
		return err
	})
	return s
}

// add handles the next row.
func (s *rowSender) add(key, value []byte) error {
	for s.awaitOffer() && bytes.Compare(key, s.current.lastKey) > 0 {
		s.decide()
	}
	before := len(s.unsent)
	s.unsent = append(appendRowHead(s.unsent, key, value), value...)
	if s.length += len(s.unsent) - before; s.current == nil || s.length > s.current.length {
		s.sendUnsent()
	}
	return s.err
}

// awaitOffer reports whether an offer is open. It waits for the next one if necessary.
func (s *rowSender) awaitOffer() bool {
	if s.current == nil && s.offers != nil && s.err == nil {
		if len(s.offers) == 0 { // the receiver may be waiting for the earlier decisions
			s.err = s.out.Flush()
		}
		if s.err == nil {
			if s.current, s.length = <-s.offers, 0; s.current == nil {
				s.offers = nil
			}
		}
	}
	return s.current != nil
}

// decide closes the current offer.
func (s *rowSender) decide() {
	if s.length == s.current.length && bytes.Equal(hashPiece(s.unsent), s.current.hash) {
		s.unsent = s.unsent[:0]
		s.emit([]byte{keepOffer})
	} else {
		s.sendUnsent()
		s.emit([]byte{skipOffer})
	}
	s.current = nil
}

func (s *rowSender) sendUnsent() {
	if len(s.unsent) == 0 {
		return
	}
	s.emit(binary.AppendUvarint([]byte{addBytes}, uint64(len(s.unsent))))
	s.emit(s.unsent)
	s.unsent = s.unsent[:0]
}

func (s *rowSender) emit(b []byte) {
	if s.err == nil {
		s.err = s.write(nil, b)
	}
}

// close ends the stream of rows, unless a write has failed.
func (s *rowSender) close() error {
	if s.current != nil {
		s.decide()
	}
	s.unsent = append(s.unsent, 0)
	s.sendUnsent()
	return errors.Join(s.err, s.out.Close())
}

// rowReceiver offers a node's own rows, and reads the stream of rows that results from the sender's instructions.
type rowReceiver struct {
	in        *bufio.Reader
	pieces    chan []byte   // of the open offers
	openBytes atomic.Int64  // size of pieces
	decided   chan struct{} // full after openBytes has fallen
	// close ends the offers, and waits until the connection is free for the last answer.
	close func()

	kept        []byte // the rest of a kept piece
	addedBytes  uint64 // the rest of an instruction addBytes
	reusedBytes int64
}

// newRowReceiver begins to offer the rows that source passes to its visitor. id is the values of the transfer.
//
//nolint:contextcheck,nolintlint // close ends the offers
func newRowReceiver(conn net.Conn, id state.ValuesID, source func(rowVisitor) error) *rowReceiver {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	r := &rowReceiver{pieces: make(chan []byte, maxOpenOffers), decided: make(chan struct{}, 1), close: func() { cancel(); <-ended }}
	go func() {
		defer close(ended)
		if r.offerRows(ctx, conn, id, source); ctx.Err() == nil {
			_, _ = io.WriteString(conn, answerSend+"\n") // after an error, the stream breaks too
		}
	}()
	r.in = bufio.NewReader(compress.ReadSnapshot(conn))
	return r
}

// offerRows ends at any error, because the sender then sends the remaining rows.
func (r *rowReceiver) offerRows(ctx context.Context, conn net.Conn, id state.ValuesID, source func(rowVisitor) error) {
	var piece, lastKey []byte
	offerPiece := func() error {
		line := fmt.Appendf(nil, offerFormat+"\n", lastKey, len(piece), hashPiece(piece))
		if len(line) > maxAnswerBytes {
			return io.ErrShortBuffer
		}
		for r.openBytes.Load() >= maxOpenBytes {
			select {
			case <-r.decided:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		r.openBytes.Add(int64(len(piece)))
		select {
		case r.pieces <- piece:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		piece = make([]byte, 0, 2*pieceBytes)
		_, err := conn.Write(line)
		return err
	}
	// The restore of a small backup must not wait until a large store has been read.
	unread := 2*id.Bytes + maxComparedPerSecond
	err := source(limitRate(ctx, maxComparedPerSecond, func(key, value []byte) error {
		if unread -= int64(len(value)); unread < 0 {
			return io.EOF
		}
		piece, lastKey = append(appendRowHead(piece, key, value), value...), append(lastKey[:0], key...)
		if len(piece) < pieceBytes {
			return nil
		}
		return offerPiece()
	}))
	if err == nil && len(piece) > 0 {
		_ = offerPiece()
	}
}

// Read implements io.Reader.
func (r *rowReceiver) Read(p []byte) (int, error) {
	for len(r.kept) == 0 && r.addedBytes == 0 {
		if err := r.readInstruction(); err != nil {
			return 0, err
		}
	}
	if len(r.kept) > 0 {
		n := copy(p, r.kept)
		r.kept = r.kept[n:]
		return n, nil
	}
	n, err := r.in.Read(p[:min(uint64(len(p)), r.addedBytes)])
	r.addedBytes -= uint64(n)
	return n, err
}

func (r *rowReceiver) readInstruction() error {
	instruction, err := r.in.ReadByte()
	switch {
	case err != nil:
	case instruction == addBytes:
		r.addedBytes, err = binary.ReadUvarint(r.in)
	case len(r.pieces) == 0 || instruction != keepOffer && instruction != skipOffer: // a piece is queued before its offer is written
		err = fmt.Errorf("%w: the sender's instruction %q is invalid", state.ErrWrongValues, instruction)
	case instruction == keepOffer:
		r.kept = r.takePiece()
		r.reusedBytes += int64(len(r.kept))
	default:
		r.takePiece()
	}
	return err
}

// takePiece closes the oldest open offer, and returns its rows.
func (r *rowReceiver) takePiece() []byte {
	piece := <-r.pieces
	r.openBytes.Add(-int64(len(piece)))
	select {
	case r.decided <- struct{}{}:
	default:
	}
	return piece
}
