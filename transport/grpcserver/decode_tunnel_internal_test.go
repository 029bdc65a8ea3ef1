package grpcserver

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/tunnel"
)

func encodeTunnelData(t *testing.T, m *limpetv1.TunnelData) []byte {
	t.Helper()
	wire, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func TestBytesOfTunnelAreDecodedInPooledBuffer(t *testing.T) {
	var decoder tunnelDecoder
	for _, size := range []int{tunnel.MaxMessageBytes - 4, 1, 200} {
		want := bytes.Repeat([]byte{byte(size)}, size)
		wire := encodeTunnelData(t, &limpetv1.TunnelData{Data: want})
		var got limpetv1.TunnelData
		if !decoder.decode(mem.BufferSlice{mem.SliceBuffer(wire[:2]), mem.SliceBuffer(wire[2:])}, &got) || !bytes.Equal(got.GetData(), want) {
			t.Fatalf("a message with %d bytes was decoded to %d other bytes", size, len(got.GetData()))
		}
		if &got.Data[0] != &decoder.buffer[len(wire)-size] {
			t.Errorf("the %d bytes are outside of the pooled buffer", size)
		}
		decoder.release()
	}
}

func TestOtherMessagesOfTunnelAreLeftToUsualDecoder(t *testing.T) {
	data := encodeTunnelData(t, &limpetv1.TunnelData{Data: []byte("bytes")})
	greeting := encodeTunnelData(t, &limpetv1.TunnelData{WorkerId: "worker"})
	for name, wire := range map[string][]byte{
		"empty":         nil,
		"greeting":      greeting,
		"further field": bytes.Join([][]byte{data, greeting}, nil),
		"only a tag":    data[:1],
		"truncated":     data[:len(data)-1],
		"too large":     encodeTunnelData(t, &limpetv1.TunnelData{Data: make([]byte, tunnel.MaxMessageBytes)}),
	} {
		var got limpetv1.TunnelData
		if new(tunnelDecoder).decode(mem.BufferSlice{mem.SliceBuffer(wire)}, &got) || got.Data != nil {
			t.Errorf("%s: the message was decoded to %d bytes", name, len(got.GetData()))
		}
	}
}
