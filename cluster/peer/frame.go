package peer

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	maxFrameBytes = 32 << 20
	// maxKeptBuffer is the size of the largest buffer that is reused for the next frame.
	maxKeptBuffer = 1 << 20
	// writeTimeout limits how long a write may make no progress, see [stallLimitedConn].
	writeTimeout = 3 * time.Second
)

const errFrameTooLarge = sentinelError("the message is too large")

// Frames sends and receives PeerFrames, the messages between nodes, over one connection. Each is encoded as a length of
// four bytes, followed by the message. Only one goroutine may read. Any goroutine may write.
type Frames struct {
	conn     net.Conn
	reader   *bufio.Reader
	lastData atomic.Pointer[time.Time] // time at which data last arrived; nil if none has

	// writeLock contains an element during a write, which may take minutes on a slow connection. It protects
	// writeBuffer.
	writeLock   chan struct{}
	writeBuffer []byte
}

// activityReader reads from the connection of a Frames, and records when data last arrived.
type activityReader struct{ frames *Frames }

// Read implements io.Reader.
func (r activityReader) Read(b []byte) (int, error) {
	n, err := r.frames.conn.Read(b)
	if n > 0 {
		now := time.Now()
		r.frames.lastData.Store(&now)
	}
	return n, err
}

// NewFrames returns a Frames that uses the given connection.
func NewFrames(conn net.Conn) *Frames {
	c := &Frames{conn: conn, writeLock: make(chan struct{}, 1)}
	c.reader = bufio.NewReaderSize(activityReader{c}, recordSize)
	return c
}

// Write sends a frame. If the connection fails, Write closes it.
func (c *Frames) Write(f *limpetv1.PeerFrame) error {
	c.writeLock <- struct{}{}
	return c.sendLocked(f)
}

// write sends a frame. It returns an error if ctx ends while another frame is being written.
func (c *Frames) write(ctx context.Context, f *limpetv1.PeerFrame) error {
	select {
	case c.writeLock <- struct{}{}:
		return c.sendLocked(f)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// sendLocked sends a frame. The caller must have locked writeLock, which sendLocked unlocks.
func (c *Frames) sendLocked(f *limpetv1.PeerFrame) error {
	defer func() { <-c.writeLock }()
	b, err := proto.MarshalOptions{}.MarshalAppend(append(c.writeBuffer[:0], 0, 0, 0, 0), f)
	if err != nil {
		return fmt.Errorf("encode peer frame: %w", err)
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	if cap(b) <= maxKeptBuffer {
		c.writeBuffer = b
	}
	if err := c.conn.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return fmt.Errorf("set write deadline: %w", err)
	}
	if _, err := c.conn.Write(b); err != nil {
		_ = c.conn.Close()
		return fmt.Errorf("send peer frame: %w", err)
	}
	return nil
}

// Read returns the next frame. The frame doesn't share memory with the buffer.
func (c *Frames) Read() (*limpetv1.PeerFrame, error) {
	var head [4]byte
	if _, err := io.ReadFull(c.reader, head[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(head[:])
	if size > maxFrameBytes {
		return nil, fmt.Errorf("%w: it has %d bytes, but the limit is %d", errFrameTooLarge, size, maxFrameBytes)
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(c.reader, b); err != nil {
		return nil, fmt.Errorf("read peer frame: %w", err)
	}
	var f limpetv1.PeerFrame
	if err := proto.Unmarshal(b, &f); err != nil {
		return nil, fmt.Errorf("decode peer frame: %w", err)
	}
	return &f, nil
}
