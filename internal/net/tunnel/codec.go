package tunnel

// gRPC's usual codec copies the bytes of a message once when it encodes them, and twice when it decodes them, each time into memory
// that it clears first. That was a quarter of the processor time of bulk traffic, and its garbage made a node's heap grow. So large
// messages pass between a tunnel and gRPC as gRPC's own buffers. The bytes on the wire are the same, so each end can use either codec.

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// dataField is the number of the field TunnelData.data, and maxFieldHeaderBytes the size of its tag and its length.
	dataField           = 3
	maxFieldHeaderBytes = 8
	// minUncopiedBytes keeps small messages, of which gRPC queues thousands, from holding a whole batch each.
	minUncopiedBytes = 32 << 10
)

// Message is a TunnelData for which [Codec] avoids copies. To any other codec, it is an ordinary TunnelData.
type Message struct {
	limpetv1.TunnelData

	// batch has the same bytes as Data in a message that is sent, or is nil.
	batch mem.Buffer
	// received replaces Data in a message that has arrived, unless it is nil.
	received *mem.Reader
}

// Codec wraps a codec for protobuf, and passes on everything but a large [Message].
type Codec struct{ encoding.CodecV2 }

// Marshal implements [encoding.CodecV2].
func (c Codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(*Message)
	if !ok || m.batch == nil {
		return c.CodecV2.Marshal(v)
	}
	header := protowire.AppendVarint(protowire.AppendTag(nil, dataField, protowire.BytesType), uint64(len(m.Data)))
	m.batch.Ref() // gRPC frees it when it has written the bytes
	return mem.BufferSlice{mem.SliceBuffer(header), m.batch}, nil
}

// Unmarshal implements [encoding.CodecV2]. It refuses a [Message] with more than [MaxMessageBytes].
func (c Codec) Unmarshal(wire mem.BufferSlice, v any) error {
	m, ok := v.(*Message)
	if !ok || wire.Len() < minUncopiedBytes {
		return c.CodecV2.Unmarshal(wire, v)
	}
	if wire.Len() > MaxMessageBytes {
		return fmt.Errorf("a message of the tunnel has %d bytes; the limit is %d", wire.Len(), MaxMessageBytes)
	}
	var header [maxFieldHeaderBytes]byte
	wire.CopyTo(header[:])
	number, kind, tagBytes := protowire.ConsumeTag(header[:])
	if number != dataField || kind != protowire.BytesType {
		return c.CodecV2.Unmarshal(wire, v)
	}
	length, lengthBytes := protowire.ConsumeVarint(header[tagBytes:])
	if lengthBytes < 0 || length != uint64(wire.Len()-tagBytes-lengthBytes) {
		return c.CodecV2.Unmarshal(wire, v)
	}
	m.received = wire.Reader()
	_, err := m.received.Discard(tagBytes + lengthBytes)
	return err
}
