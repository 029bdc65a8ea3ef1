package peer

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Without a limit, a frame from another node could make this node allocate any amount of memory.
func TestFrameSizeIsLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for size, refused := range map[uint32]bool{maxFrameBytes: false, maxFrameBytes + 1: true} {
			mine, theirs := net.Pipe()
			go func() {
				_, _ = theirs.Write(binary.BigEndian.AppendUint32(nil, size))
				_ = theirs.Close()
			}()
			_, err := NewFrames(mine).Read()
			if err == nil || errors.Is(err, errFrameTooLarge) != refused {
				t.Errorf("a frame of %d bytes: got error %v", size, err)
			}
		}
	})
}

// If a node doesn't read, its connection must be closed, so that other goroutines don't wait for this node again.
func TestConnectionToANodeThatDoesNotReadIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mine, theirs := net.Pipe()
		f, began := NewFrames(mine), time.Now()
		for i := range 2 {
			if err := f.Write(&limpetv1.PeerFrame{Id: 1}); err == nil || time.Since(began) != writeTimeout {
				t.Errorf("write %d: got error %v after %v", i, err, time.Since(began))
			}
		}
		if _, err := theirs.Read(make([]byte, 1)); err != io.EOF { //nolint:errorlint // must be io.EOF itself, not an error that wraps it
			t.Errorf("got error %v, want a closed connection", err)
		}
	})
}
