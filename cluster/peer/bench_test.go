package peer

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// BenchmarkFrames sends a frame to a node and back, with and without TLS.
func BenchmarkFrames(b *testing.B) {
	w := &testNetwork{tb: b, dial: TCP{}.Dial, listen: func() (net.Listener, error) { return TCP{}.Listen("127.0.0.1:0") }}
	node, other := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
	ln, err := w.listen()
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	go func() {
		if conn, err := ln.Accept(); err == nil {
			other.cfg.Serve(conn, "plain")
		}
	}()
	for name, dial := range map[string]func(context.Context) (net.Conn, error){
		"plain": func(ctx context.Context) (net.Conn, error) { return w.dial(ctx, ln.Addr().String()) },
		"tls": func(ctx context.Context) (net.Conn, error) {
			return node.dial(ctx, "node-2", other.addr, framesProtocol, time.Second)
		},
	} {
		conn, err := dial(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		f := NewFrames(conn)
		for _, size := range []int{200, 4 << 10, 64 << 10} {
			b.Run(fmt.Sprintf("%s/%d", name, size), func(b *testing.B) {
				frame := &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Commands{Commands: &limpetv1.PeerCommands{Commands: [][]byte{make([]byte, size)}}}}
				b.SetBytes(int64(size))
				for b.Loop() {
					if err := f.Write(frame); err != nil {
						b.Fatal(err)
					}
					if _, err := f.Read(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
		_ = conn.Close()
	}
}
