package attack

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// callRepeatedly starts as many calls as possible over one connection until the time end. It sends only the headers of
// each call. If reset is true, it resets each call immediately. If the node closes the connection, it connects again.
func callRepeatedly(addr, path, token string, reset bool, end time.Time, calls *atomic.Int64) {
	for time.Now().Before(end) {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		_ = conn.SetDeadline(end)
		greetHTTP2(conn)
		go func() { _, _ = io.Copy(io.Discard, conn) }() // ends when the connection is closed
		var block, out bytes.Buffer
		headers, frames := hpack.NewEncoder(&block), http2.NewFramer(&out, nil)
		for id := uint32(1); err == nil; id += 2 {
			block.Reset()
			for _, h := range [][2]string{
				{":method", "POST"},
				{":scheme", "http"},
				{":path", path},
				{":authority", "limpet"},
				{"content-type", "application/grpc"},
				{"te", "trailers"},
				{"authorization", "Bearer " + token},
			} {
				_ = headers.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
			}
			_ = frames.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true})
			if reset {
				_ = frames.WriteRSTStream(id, http2.ErrCodeCancel)
			}
			if calls.Add(1); out.Len() > 16<<10 {
				_, err = out.WriteTo(conn)
			}
		}
		_ = conn.Close()
	}
}

// A node must not read more calls from a connection while the previous ones wait for a processor or a lock. Otherwise,
// 50 connections could fill 1 GiB of memory within seconds.
func TestResetCallsDoNotFillMemory(t *testing.T) { floodWithResetCalls(t, time.Second) }

func TestResetCallsDoNotFillMemory_Release(t *testing.T) { floodWithResetCalls(t, 4*time.Second) }

func floodWithResetCalls(t *testing.T, lasts time.Duration) {
	t.Helper()
	const conns = 50
	// GOGC=50 collects garbage often, so that the memory usage shows how much the node stores. With this GOMEMLIMIT,
	// the node accepts 16,384 calls at a time.
	c := startSingleNode(t, "GOGC=50 GOMEMLIMIT=1GiB")
	for _, x := range []struct {
		name, path string
		reset      bool
		grows      int // maximum growth of the node's memory in MiB
	}{
		{"calls", "/EventsService/Push", true, maxMemoryGrowth},
		{"streams", "/Dispatcher/SubscribeToWorkflowRuns", true, maxMemoryGrowth},
		{"incomplete calls", "/Dispatcher/GetVersion", false, 640}, // 16,384 of these calls need about 400 MiB
	} {
		t.Run(x.name, func(t *testing.T) {
			var calls atomic.Int64
			var wg sync.WaitGroup
			before, most, end := c.memory(t, 0), 0, time.Now().Add(lasts)
			for range conns {
				wg.Go(func() { callRepeatedly(c.addr(0, grpcPort), x.path, c.token, x.reset, end, &calls) })
			}
			for time.Now().Before(end) {
				most = max(most, c.memory(t, 0))
				time.Sleep(pollEvery)
			}
			wg.Wait()
			mustServeNewClient(t, c.addr(0, grpcPort), c.token)
			most = max(most, c.memory(t, 0))
			t.Logf("%d calls; the node grew by %d MiB, from %d", calls.Load(), most-before, before)
			if most-before > x.grows {
				t.Errorf("the node grew by %d MiB, want up to %d", most-before, x.grows)
			}
		})
	}
}

// The gRPC port limits what clients can do with HTTP/2. The HTTP port has no such limits, so it must not support
// HTTP/2.
func TestHTTPPortRejectsHTTP2(t *testing.T) {
	t.Parallel()
	c := securedCluster(t)
	config := &tls.Config{RootCAs: c.tls.RootCAs, ServerName: c.tls.ServerName, NextProtos: []string{"h2"}}
	if conn, err := tls.Dial("tcp", c.addr(0, httpPort), config); err == nil {
		t.Errorf("the port accepted the protocol %q, want a refusal", conn.ConnectionState().NegotiatedProtocol)
		_ = conn.Close()
	}
	config.NextProtos = nil
	for what, begin := range map[string]string{
		"the preface": http2.ClientPreface,
		"an upgrade":  "GET /livez HTTP/1.1\r\nHost: limpet\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n",
	} {
		conn, err := tls.Dial("tcp", c.addr(0, httpPort), config)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(patience))
		_, _ = io.WriteString(conn, begin)
		first := make([]byte, len("HTTP/1.1 101"))
		if _, err := io.ReadFull(conn, first); err != nil || !strings.HasPrefix(string(first), "HTTP/1.1 ") || strings.HasSuffix(string(first), "101") {
			t.Errorf("after %s, got the answer %q, %v; want HTTP/1.1 without an upgrade", what, first, err)
		}
		_ = conn.Close()
	}
}
