package gossipnet_test

import (
	"bytes"
	"io"
	"log"
	"net"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// Receiving a packet must not allocate much more memory than the packet needs. Otherwise small packets could keep a
// processor busy with garbage collection.
func TestMemoryPerPacket(t *testing.T) {
	const packets, most = 1000, 1 << 10
	s, err := gossipnet.Listen("127.0.0.1", 0, log.New(io.Discard, "", 0))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Shutdown() }()
	ip, port, err := s.FinalAdvertiseAddr("", 0)
	if err != nil || ip.String() != "127.0.0.1" {
		t.Fatalf("got address %s, %v; want 127.0.0.1", ip, err)
	}
	conn, err := net.Dial("udp", net.JoinHostPort(ip.String(), strconv.Itoa(port)))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range packets {
		sent := []byte{byte(i), byte(i >> 8)}
		if _, err := conn.Write(sent); err != nil {
			t.Fatal(err)
		}
		select {
		case got := <-s.PacketCh():
			if !bytes.Equal(got.Buf, sent) || got.From.String() != conn.LocalAddr().String() {
				t.Fatalf("got %v from %s, want %v", got.Buf, got.From, sent)
			}
		case <-time.After(time.Minute):
			t.Fatal("a packet did not arrive")
		}
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / packets; each > most {
		t.Errorf("allocated %d bytes for a packet of 2 bytes, want up to %d", each, most)
	}
}

func TestAdvertisedAddress(t *testing.T) {
	s, err := gossipnet.Listen("0.0.0.0", 0, log.New(io.Discard, "", 0))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Shutdown() }()
	if ip, port, err := s.FinalAdvertiseAddr("10.0.0.1", 7); err != nil || ip.String() != "10.0.0.1" || port != 7 {
		t.Errorf("got %s port %d, %v; want 10.0.0.1 port 7", ip, port, err)
	}
	if ip, _, err := s.FinalAdvertiseAddr("here", 7); err == nil {
		t.Errorf("got %s for a name, want an error", ip)
	}
	if ip, port, err := s.FinalAdvertiseAddr("", 7); err == nil && (ip.IsUnspecified() || port == 7) {
		t.Errorf("got %s port %d, want the address of the socket", ip, port)
	}
}
