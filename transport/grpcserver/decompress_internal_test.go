package grpcserver

import (
	"bytes"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/gzip"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// uncompressed is a compressor that leaves messages as they are.
type uncompressed struct{ encoding.Compressor }

func (uncompressed) Decompress(r io.Reader) (io.Reader, error) { return r, nil }

func TestLargeMessagesLeaveRoomForSmallOnes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		d, finish := newDecompressor(uncompressed{}, 4), make(chan struct{})
		var read atomic.Int32
		decompress := func(size int) {
			r, _ := d.Decompress(bytes.NewReader(make([]byte, size)))
			_, _ = io.Copy(io.Discard, r)
			read.Add(1)
			<-finish
			_ = r.(io.Closer).Close() //nolint:forcetypeassert // gRPC relies on it too
		}
		for range 64 {
			go decompress(2 * cpubudget.LargePayload)
		}
		if synctest.Wait(); read.Load() != 2 {
			t.Errorf("%d large messages are decompressed at once, want 2", read.Load())
		}
		go decompress(100)
		if synctest.Wait(); read.Load() != 3 {
			t.Error("a small message waits for the large ones")
		}
		close(finish)
		if synctest.Wait(); read.Load() != 65 {
			t.Errorf("%d messages were decompressed in the end, want 65", read.Load())
		}
	})
}

func TestDecompressorGivesSlotsBack(t *testing.T) {
	gz := encoding.GetCompressor(gzip.Name).(*decompressor).Compressor //nolint:forcetypeassert // init has registered it
	var large bytes.Buffer
	w, _ := gz.Compress(&large)
	_, _ = w.Write(make([]byte, 2*cpubudget.LargePayload))
	_ = w.Close()
	for name, data := range map[string][]byte{"large": large.Bytes(), "cut": large.Bytes()[:large.Len()-10], "short": large.Bytes()[:20], "not gzip": []byte("plain")} {
		d := newDecompressor(gz, 2)
		if r, err := d.Decompress(bytes.NewReader(data)); err == nil {
			_, _ = io.Copy(io.Discard, r)
			_ = r.(io.Closer).Close() //nolint:forcetypeassert // gRPC relies on it too
		}
		if len(d.slots) != 0 || len(d.largeSlots) != 0 {
			t.Errorf("%s: %d slots and %d large slots are still taken", name, len(d.slots), len(d.largeSlots))
		}
	}
}
