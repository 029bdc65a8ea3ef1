package grpcserver

// The usual decoder allocates a copy of each field of bytes. For a tunnel, a download would then produce as much garbage as it has
// bytes, and a node lets a small heap grow to five times its live size before it collects garbage (see gcpace). So the node decodes
// the messages of tunnels in pooled buffers.

import (
	"sync"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/tunnel"
)

// tunnelDataField is the number of the field TunnelData.data.
const tunnelDataField = 3

type tunnelBuffer [tunnel.MaxMessageBytes]byte

var tunnelBuffers = sync.Pool{New: func() any { return new(tunnelBuffer) }} //nolint:gochecknoglobals // all tunnels share the buffers

// tunnelDecoder decodes the messages of one tunnel. The bytes of a message are valid until the next call of release.
type tunnelDecoder struct {
	buffer *tunnelBuffer // contains the latest message, or is nil
}

// decode decodes a message that has only the field data. For any other message, it returns false and leaves m unchanged.
func (d *tunnelDecoder) decode(encoded mem.BufferSlice, m *limpetv1.TunnelData) bool {
	if encoded.Len() > len(tunnelBuffer{}) {
		return false
	}
	d.buffer = tunnelBuffers.Get().(*tunnelBuffer) //nolint:forcetypeassert // the pool has no other type
	wire := d.buffer[:encoded.CopyTo(d.buffer[:])]
	number, kind, tagSize := protowire.ConsumeTag(wire)
	if tagSize < 0 || number != tunnelDataField || kind != protowire.BytesType {
		return false
	}
	data, fieldSize := protowire.ConsumeBytes(wire[tagSize:])
	if tagSize+fieldSize != len(wire) {
		return false
	}
	m.Reset()
	m.Data = data
	return true
}

// release returns the buffer of the latest message to the pool. It is called before the wait for the next message, so that an idle
// tunnel holds no buffer.
func (d *tunnelDecoder) release() {
	if d.buffer != nil {
		tunnelBuffers.Put(d.buffer)
		d.buffer = nil
	}
}
