package grpcserver

import (
	"io"
	"runtime"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/gzip" // three of the four SDKs compress all calls

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

// init registers the decompressor, because gRPC requires that compressors are registered before the first call.
func init() { //nolint:gochecknoinits // gRPC requires it
	encoding.RegisterCompressor(newDecompressor(encoding.GetCompressor(gzip.Name), runtime.GOMAXPROCS(0)))
}

// decompressor limits how many messages are decompressed at the same time to the number of processors. A higher number
// would not be faster, but would need more memory: 16 kB of compressed data can become 16 MiB, and a client can have
// thousands of calls.
//
// gRPC doesn't say to which call a message belongs, so the budget for processor time can't count this work. Instead, a
// message that turns out to be large changes to separate slots for half of the processors. So heartbeats and other small
// messages don't wait for large ones.
type decompressor struct {
	encoding.Compressor
	slots, largeSlots chan struct{}
}

func newDecompressor(c encoding.Compressor, processors int) *decompressor {
	return &decompressor{c, make(chan struct{}, processors), make(chan struct{}, max(1, processors/2))}
}

// Decompress implements [encoding.Compressor]. It waits for a free slot. gRPC closes the reader, which frees the slot.
func (u *decompressor) Decompress(r io.Reader) (io.Reader, error) {
	u.slots <- struct{}{}
	from, err := u.Compressor.Decompress(r)
	if err != nil {
		<-u.slots
		return nil, err
	}
	return &decompressedMessage{from: from, slots: u.slots, largeSlots: u.largeSlots}, nil
}

// decompressedMessage is a message that is being decompressed. It occupies a slot until it is closed.
type decompressedMessage struct {
	from       io.Reader
	size       int           // bytes read so far
	slots      chan struct{} // contains the slot of this message
	largeSlots chan struct{}
}

// Read implements [io.Reader]. When the message becomes large, Read waits for a slot for large messages.
func (u *decompressedMessage) Read(p []byte) (int, error) {
	if u.size >= cpubudget.LargePayload && u.slots != u.largeSlots {
		<-u.slots
		u.slots = u.largeSlots
		u.slots <- struct{}{}
	}
	n, err := u.from.Read(p)
	u.size += n
	return n, err
}

// Close frees the slot.
func (u *decompressedMessage) Close() error {
	defer func() { <-u.slots }()
	if c, ok := u.from.(io.Closer); ok {
		return c.Close()
	}
	return nil
}
