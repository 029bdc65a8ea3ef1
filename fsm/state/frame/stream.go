package frame

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Writer writes a stream of frames, and computes their hash for the footer.
type Writer struct {
	w     *bufio.Writer
	hash  *xxhash.Digest
	count int64
	codec codec.Codec
	body  []byte // kind and encoding of the latest object
	head  []byte
}

// NewWriter returns a writer for a new stream. The caller must call [Writer.End] after the last frame.
func NewWriter(w io.Writer) *Writer {
	return &Writer{w: bufio.NewWriterSize(w, bufferSize), hash: xxhash.New()}
}

// Write writes a frame with an object.
func (out *Writer) Write(kind byte, o codec.Object) error {
	out.count++
	out.body = out.codec.Encode(append(out.body[:0], kind), o)
	if len(out.body)-1 > maxObjectSize {
		return fmt.Errorf("a record of %d bytes could not be read again", len(out.body)-1)
	}
	_, _ = out.hash.Write(out.body)
	out.head = binary.AppendUvarint(append(out.head[:0], kind), uint64(len(out.body)-1))
	if _, err := out.w.Write(out.head); err != nil {
		return err
	}
	_, err := out.w.Write(out.body[1:])
	return err
}

// End writes the footer as a frame of the given kind, which no other frame may have.
func (out *Writer) End(kind byte) error {
	if err := out.Write(kind, &Footer{out.count, int64(out.hash.Sum64())}); err != nil {
		return err
	}
	return out.w.Flush()
}

// Reader reads a stream of frames.
type Reader struct {
	r          *bufio.Reader
	footerKind byte
	hash       *xxhash.Digest
	count      int64
	frame      []byte // kind and encoding of the latest object; overwritten by the next one
}

// NewReader returns a reader for a stream whose footer has the kind end.
func NewReader(r io.Reader, end byte) *Reader {
	return &Reader{r: bufio.NewReaderSize(r, bufferSize), footerKind: end, hash: xxhash.New()}
}

// Next returns the kind and the encoded object of the next frame. The body is valid until the next call. At the end of
// the stream, Next returns io.EOF if the footer matches the frames, and otherwise an error that describes the damage.
func (in *Reader) Next() (kind byte, body []byte, err error) {
	if err := in.readFrame(); err != nil {
		return 0, nil, err
	}
	kind, body = in.frame[0], in.frame[1:]
	if kind == in.footerKind {
		return kind, nil, in.checkFooter(body)
	}
	in.count++
	_, _ = in.hash.Write(in.frame)
	return kind, body, nil
}

// Rest returns the data that follows the latest frame.
func (in *Reader) Rest() io.Reader { return in.r }

func (in *Reader) readFrame() error {
	kind, err := in.r.ReadByte()
	if err != nil {
		return fmt.Errorf("cut short: %w", unexpectedEOF(err))
	}
	n, err := binary.ReadUvarint(in.r)
	if err != nil {
		return fmt.Errorf("cut short: %w", unexpectedEOF(err))
	}
	if n > maxObjectSize {
		return fmt.Errorf("a record of %d bytes: it is damaged", n)
	}
	in.frame = append(in.frame[:0], kind)
	for left := int(n); left > 0; { // grow in steps, because a damaged length can be larger than the input
		at, next := len(in.frame), min(left, max(bufferSize, len(in.frame)))
		in.frame = slices.Grow(in.frame, next)[:at+next]
		if _, err = io.ReadFull(in.r, in.frame[at:]); err != nil {
			return fmt.Errorf("cut short: %w", unexpectedEOF(err))
		}
		left -= next
	}
	return nil
}

// unexpectedEOF replaces io.EOF with io.ErrUnexpectedEOF, because a complete stream ends with a footer.
func unexpectedEOF(err error) error {
	if err == io.EOF { //nolint:errorlint // readers return io.EOF unwrapped
		return io.ErrUnexpectedEOF
	}
	return err
}

// checkFooter returns io.EOF if the footer matches the frames that were read.
func (in *Reader) checkFooter(footer []byte) error {
	var f Footer
	if err := codec.Decode(footer, &f); err != nil {
		return fmt.Errorf("the footer: %w", err)
	}
	if f.Count != in.count {
		return fmt.Errorf("it says %d records and holds %d: it is damaged", f.Count, in.count)
	}
	if got := in.hash.Sum64(); got != uint64(f.Hash) {
		return fmt.Errorf("state hash %x, expected %x: it is damaged", got, uint64(f.Hash))
	}
	return io.EOF
}
