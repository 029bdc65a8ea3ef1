package netlimit

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"

	"golang.org/x/net/http2"
	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// frameBuffer collects the HTTP/2 frames that one side of a connection sends.
type frameBuffer struct {
	*http2.Framer
	bytes.Buffer
}

func newFrameBuffer() *frameBuffer {
	s := &frameBuffer{}
	s.Framer = http2.NewFramer(&s.Buffer, nil)
	s.AllowIllegalWrites = true
	return s
}

// countInPieces passes the collected data to f in pieces of random size, and returns the sum of the results.
func (s *frameBuffer) countInPieces(t *rapid.T, f func([]byte) int64) (sum int64) {
	for b := bytes.Clone(s.Next(s.Len())); len(b) > 0; {
		n := rapid.IntRange(1, len(b)).Draw(t, "piece")
		sum += f(b[:n])
		b = b[n:]
	}
	return sum
}

// The server keeps the latest message of each stream until either side ends the stream.
func TestUnfinishedBytesOfRandomStreams(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		c := newCountingConn(nil, nil)
		caller, server := newFrameBuffer(), newFrameBuffer()
		caller.WriteString(http2.ClientPreface)
		held := int64(0)
		type stream struct{ rest, held int } // missing and kept bytes of its latest message
		open := map[uint32]*stream{}
		next := uint32(1)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			id := uint32(rapid.IntRange(0, int(next/2)).Draw(t, "stream")*2 + 1)
			s := open[id]
			switch what := rapid.SampledFrom([]string{"call", "data", "data", "data", "end", "reset", "answer", "answered", "refused", "ping"}).Draw(t, "what"); {
			case what == "call":
				_ = caller.WriteHeaders(http2.HeadersFrameParam{StreamID: next, BlockFragment: []byte("h"), EndHeaders: true})
				open[next] = &stream{}
				next += 2
			case what == "ping":
				_ = caller.WritePing(false, [8]byte{})
			case s == nil:
				_ = caller.WriteData(id, false, []byte("for a call that is not there"))
			case what == "data":
				var data []byte
				if s.rest == 0 {
					s.rest, s.held = rapid.SampledFrom([]int{0, 1, 100, 5000}).Draw(t, "size"), 0
					data = binary.BigEndian.AppendUint32([]byte{0}, uint32(s.rest))
				}
				n := rapid.IntRange(0, s.rest).Draw(t, "part")
				data = append(data, make([]byte, n)...)
				_ = caller.WriteData(id, false, data)
				s.rest, s.held = s.rest-n, s.held+len(data)+int(frameOverhead(len(data)))
			case what == "end":
				_ = caller.WriteData(id, true, nil)
				delete(open, id)
			case what == "reset":
				_ = caller.WriteRSTStream(id, http2.ErrCodeCancel)
				delete(open, id)
			case what == "answer":
				_ = server.WriteData(id, false, []byte("an answer"))
			case what == "answered":
				_ = server.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: []byte("h"), EndHeaders: true, EndStream: true})
				delete(open, id)
			case what == "refused":
				_ = server.WriteRSTStream(id, http2.ErrCodeRefusedStream)
				delete(open, id)
			}
			held += caller.countInPieces(t, c.countReceived) + server.countInPieces(t, c.countSent)
			want := int64(0)
			for _, s := range open {
				want += int64(s.held)
			}
			if held != want || len(c.open) != len(open) {
				t.Fatalf("got %d bytes in %d streams, want %d in %d", held, len(c.open), want, len(open))
			}
		}
	})
}

// The end of a message is unknown after a padded frame. All later data in the stream must then be counted.
func TestDataAfterPaddingIsCounted(t *testing.T) {
	for _, first := range [][]byte{nil, {0, 0, 0, 0, 1, 'x'}} { // the second one is a complete message
		c, caller := newCountingConn(nil, nil), newFrameBuffer()
		caller.WriteString(http2.ClientPreface)
		_ = caller.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte("h"), EndHeaders: true})
		_ = caller.WriteData(1, false, first)
		_ = caller.WriteDataPadded(1, false, make([]byte, 1000), make([]byte, 10))
		_ = caller.WriteData(1, false, make([]byte, 1000))
		if got := c.countReceived(caller.Bytes()); got < 2000 {
			t.Errorf("after %v: got %d bytes, want at least 2000", first, got)
		}
	}
}

func TestSeveralMessagesInOneFrame(t *testing.T) {
	c, caller := newCountingConn(nil, nil), newFrameBuffer()
	caller.WriteString(http2.ClientPreface)
	_ = caller.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte("h"), EndHeaders: true})
	_ = caller.WriteData(1, false, []byte{0, 0, 0, 0, 3, 'a', 'b', 'c', 0, 0, 0, 0, 0, 0, 0, 0, 0, 9, 'd'})
	if got, want := c.countReceived(caller.Bytes()), int64(6+frameCost); got != want {
		t.Errorf("got %d bytes, want %d for the last message", got, want)
	}
}

// bufferConn is a connection that returns prepared data and ignores all data written to it.
type bufferConn struct {
	net.Conn
	in *bytes.Buffer
}

func (x bufferConn) Read(b []byte) (int, error)  { return x.in.Read(b) }
func (x bufferConn) Write(b []byte) (int, error) { return len(b), nil }

func TestReadAndWriteCountBytes(t *testing.T) {
	pool := New(Config{})
	conn := &Conn{pool: pool}
	caller, server := newFrameBuffer(), newFrameBuffer()
	caller.WriteString(http2.ClientPreface)
	_ = caller.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte("h"), EndHeaders: true})
	_ = caller.WriteData(1, false, []byte{0, 0, 0, 0, 9, 'x'})
	c := newCountingConn(bufferConn{in: &caller.Buffer}, conn)
	if n, err := c.Read(make([]byte, 1000)); n == 0 || err != nil || pool.unfinished.used.Load() != 6+frameCost {
		t.Errorf("read %d bytes, %v: got a count of %d", n, err, pool.unfinished.used.Load())
	}
	_ = server.WriteRSTStream(1, http2.ErrCodeCancel)
	if _, err := c.Write(server.Bytes()); err != nil || pool.unfinished.used.Load() != 0 {
		t.Errorf("after the end of the call: got a count of %d, want 0; %v", pool.unfinished.used.Load(), err)
	}
}

func TestUnfinishedLimitClosesHeaviestConnection(t *testing.T) {
	const few = 64 << 10
	pool := New(Config{Unfinished: 1 << 20})
	grpc := newTestListener("grpc")
	l := pool.Listener(grpc)
	defer func() { _ = l.Close() }()
	type caller struct {
		end  *testConn
		conn *Conn
		c    *countingConn
	}
	dial := func(unfinished int64) caller {
		e := grpc.dial("10.0.0.9:1")
		conn := accept(t, l)
		c := newCountingConn(conn, conn)
		c.count(unfinished)
		return caller{e, conn, c}
	}
	honest, most, other := dial(few), dial(600<<10), dial(300<<10)
	if most.end.closed.Load() {
		t.Fatal("a connection was closed within the limit")
	}
	other.c.count(200 << 10)
	if honest.end.closed.Load() || !most.end.closed.Load() || other.end.closed.Load() {
		t.Errorf("closed: honest %v, connection with the most bytes %v, other %v; want only the one with the most bytes to be closed", honest.end.closed.Load(), most.end.closed.Load(), other.end.closed.Load())
	}
	most.c.count(-600 << 10) // the streams end after their connection was closed
	if got, want := pool.unfinished.used.Load(), int64(few+500<<10); got != want {
		t.Errorf("got a count of %d bytes, want %d", got, want)
	}
	if got := pool.Counts().Open; got != 2 {
		t.Errorf("got %d open connections, want 2", got)
	}
	_ = other.conn.Close()
	if got := pool.unfinished.used.Load(); got != few {
		t.Errorf("got a count of %d bytes after a connection was closed, want %d", got, few)
	}
}

// When the server ends a call, the release may be counted before the data that the client has just sent. The total must
// still be 0 afterwards.
func TestReleaseBeforeUse(t *testing.T) {
	pool := New(Config{})
	conn := &Conn{pool: pool}
	c := newCountingConn(conn, conn)
	c.count(-1 << 20)
	c.count(1 << 20)
	if got := pool.unfinished.used.Load(); got != 0 {
		t.Errorf("got a count of %d bytes, want 0", got)
	}
}

func TestFrameOverhead(t *testing.T) {
	for content, want := range map[int]int64{0: 0, 1 << 10: 1 << 10, 1<<10 + 1: 4 << 10, 4<<10 + 1: 16 << 10, 16 << 10: 16 << 10, 16<<10 + 1: 32 << 10, 1 << 20: 1 << 20} {
		if got := int64(content) + frameOverhead(content); got != want+frameCost {
			t.Errorf("frame of %d bytes: got %d, want %d + %d", content, got, want, frameCost)
		}
	}
}

func TestDefaultUnfinishedLimit(t *testing.T) {
	for memory, want := range map[uint64]int64{0: 512 << 20, 1 << 30: 128 << 20, 1 << 28: 64 << 20} {
		if got := maxUnfinishedBytes(memory); got != want {
			t.Errorf("unfinishedIn(%d) = %d, want %d", memory, got, want)
		}
	}
}

// BenchmarkCall measures the cost of counting one call and its answer.
func BenchmarkCall(b *testing.B) {
	c := newCountingConn(nil, nil)
	c.prefaceLeft = 0
	caller, server := newFrameBuffer(), newFrameBuffer()
	_ = caller.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: make([]byte, 40), EndHeaders: true})
	_ = caller.WriteData(1, true, make([]byte, 300))
	_ = server.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: make([]byte, 10), EndHeaders: true})
	_ = server.WriteData(1, false, make([]byte, 100))
	_ = server.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: make([]byte, 10), EndHeaders: true, EndStream: true})
	for b.Loop() {
		if c.countReceived(caller.Bytes()) != 0 || c.countSent(server.Bytes()) != 0 {
			b.Fatal("count is not 0 after the call")
		}
	}
}
