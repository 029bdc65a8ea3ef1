package tunnel

import (
	"bytes"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// codecStream queues the encoded messages, as gRPC does, and delivers each in several buffers.
type codecStream struct {
	sender, receiver encoding.CodecV2
	queue            []mem.BufferSlice
}

func (s *codecStream) SendMsg(m any) error {
	wire, err := s.sender.Marshal(m)
	s.queue = append(s.queue, wire)
	return err
}

func (s *codecStream) RecvMsg(m any) error {
	if len(s.queue) == 0 {
		return io.EOF
	}
	whole := s.queue[0].Materialize()
	s.queue[0].Free()
	s.queue = s.queue[1:]
	parts := mem.BufferSlice{mem.SliceBuffer(whole[:1])}
	for part := range slices.Chunk(whole[1:], 16<<10) {
		parts = append(parts, mem.Copy(part, mem.DefaultBufferPool()))
	}
	defer parts.Free()
	return s.receiver.Unmarshal(parts, m)
}

func TestEachEndCanUseEitherCodec(t *testing.T) {
	usual := encoding.GetCodecV2(proto.Name)
	for name, stream := range map[string]*codecStream{
		"both":     {sender: Codec{usual}, receiver: Codec{usual}},
		"sender":   {sender: Codec{usual}, receiver: usual},
		"receiver": {sender: usual, receiver: Codec{usual}},
	} {
		conn, random := &messageConn{stream: stream}, rand.NewChaCha8([32]byte{})
		var want []byte
		for _, size := range []int{batchBytes, 1, minUncopiedBytes - 1, minUncopiedBytes, batchBytes} { // a batch that returns too early is overwritten
			batch := batches.Get(size)
			*batch = (*batch)[:size]
			_, _ = random.Read(*batch)
			want = append(want, *batch...)
			if err := conn.send(batch); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %d bytes and the error %v, want the %d bytes that were sent", name, len(got), err, len(want))
		}
	}
}

func TestCodecWithUnusualMessages(t *testing.T) {
	usual, data := encoding.GetCodecV2(proto.Name), bytes.Repeat([]byte("x"), minUncopiedBytes)
	receive := func(m *limpetv1.TunnelData) ([]byte, error) {
		stream := &codecStream{sender: usual, receiver: Codec{usual}}
		if err := stream.SendMsg(m); err != nil {
			t.Fatal(err)
		}
		return io.ReadAll(&messageConn{stream: stream})
	}
	later := &limpetv1.TunnelData{Data: data}
	later.ProtoReflect().SetUnknown([]byte{4 << 3, 1})
	for name, m := range map[string]*limpetv1.TunnelData{"an earlier field": {Node: "n", Data: data}, "a later field": later} {
		if got, err := receive(m); err != nil || !bytes.Equal(got, data) {
			t.Errorf("with %s: got %d bytes and the error %v, want only the data", name, len(got), err)
		}
	}
	if _, err := receive(&limpetv1.TunnelData{Data: make([]byte, MaxMessageBytes)}); err == nil || !strings.Contains(err.Error(), "524288") {
		t.Errorf("got the error %v for a message that is too large, want one with the limit", err)
	}
}
