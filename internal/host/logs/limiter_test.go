package logs

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// recordLog calls write with a logger in virtual time, waits until all windows have ended, and returns
// the log.
func recordLog(t *testing.T, write func(hclog.Logger)) string {
	t.Helper()
	var out bytes.Buffer
	synctest.Test(t, func(*testing.T) {
		write(NewLimited(&hclog.LoggerOptions{Output: &out, Level: hclog.Debug}).Named("node"))
		time.Sleep(3 * window)
		synctest.Wait()
	})
	return out.String()
}

func TestInvalidPacketsAreSummarized(t *testing.T) {
	out := recordLog(t, func(log hclog.Logger) {
		std := log.Named("gossip").StandardLogger(&hclog.StandardLoggerOptions{InferLevels: true})
		for port := range 5000 {
			std.Printf("[ERR] memberlist: Decrypt packet failed: no installed keys could decrypt the message from=10.0.0.9:%d", port)
			std.Printf("[ERR] memberlist: msg type (%d) not supported from=10.0.0.9:%d", port%256, port)
		}
	})
	if n := strings.Count(out, "\n"); n != 4 {
		t.Errorf("got %d lines, want the first line and the count of each kind:\n%s", n, out)
	}
	for _, want := range []string{"from=10.0.0.9:0\n", "from=10.0.0.9:4999: like_it=4999 within=30s\n"} {
		if strings.Count(out, want) != 2 {
			t.Errorf("got %q not once for each kind:\n%s", want, out)
		}
	}
}

func TestEachKindOfLineHasALimit(t *testing.T) {
	out := recordLog(t, func(log hclog.Logger) {
		for port := range 2000 {
			log.Warn("refused peer connection", "from", fmt.Sprintf("10.0.0.9:%d", port), "error", "wrong key")
			log.Warn("a worker is lost", "worker", port)
			log.Error(fmt.Sprintf("two nodes have the name %q", fmt.Sprint(port)))
			log.Info("leading", "term", port)
			log.Debug("failed handshake of peer connection", "from", port)
		}
	})
	const countLine = 1
	for text, want := range map[string]int{
		"refused peer connection": 1 + countLine, "like_it=1999": 1,
		"a worker is lost": maxLinesPerWindow + countLine, "two nodes have the name": maxLinesPerWindow + countLine, "leading": maxLinesPerWindow + countLine, "like_it=1980": 3,
		"failed handshake": 2000, // debug lines have no limit
	} {
		if got := strings.Count(out, text); got != want {
			t.Errorf("got %[2]d lines with %[1]q, want %[3]d", text, got, want)
		}
	}
}

// Clients can cause any number of different messages.
func TestClientsDoNotUseUpTheLimitOfOtherLines(t *testing.T) {
	out := recordLog(t, func(log hclog.Logger) {
		for i := range 2 * maxKinds {
			log.Warn("made up "+strings.Repeat("a", i%70)+strings.Repeat("b", i/70), "from", "10.0.0.9:1")
		}
		log.Error("the disk is full")
	})
	if !strings.Contains(out, "the disk is full") {
		t.Error("log misses a line of the node itself")
	}
}

func TestDeadNodeIsLoggedOncePerWindow(t *testing.T) {
	out := recordLog(t, func(log hclog.Logger) {
		for range 600 { // two dead nodes for a minute
			for _, peer := range []string{"10.0.0.2:7078", "10.0.0.3:7078"} {
				log.Error("failed to heartbeat to", "peer", peer, "backoff time", time.Second, "error", "refused")
				log.Error("failed to appendEntries to", "peer", peer, "error", "refused")
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	for _, peer := range []string{"10.0.0.2:7078", "10.0.0.3:7078"} {
		for _, text := range []string{"heartbeat to: peer=" + peer, "appendEntries to: peer=" + peer} {
			if got := strings.Count(out, text); got != 3 {
				t.Errorf("got %[2]d lines with %[1]q, want 3", text, got)
			}
		}
	}
}

func TestFailedAcceptsAreSummarized(t *testing.T) {
	out := recordLog(t, func(log hclog.Logger) {
		for range 500 {
			log.Warn("accept a peer connection", "error", "too many open files")
		}
	})
	if n := strings.Count(out, "\n"); n != 2 || !strings.Contains(out, "like_it=499") {
		t.Errorf("got %d lines, want the first line and the count:\n%s", n, out)
	}
}

func TestNumberOfKindsIsLimited(t *testing.T) {
	out := recordLog(t, func(log hclog.Logger) {
		for i := range 10_000 {
			log.Warn("made up "+strings.Map(func(r rune) rune { return 'a' + r - '0' }, fmt.Sprint(i)), "from", "10.0.0.9:1")
		}
	})
	if n := strings.Count(out, "\n"); n != maxKinds+2 {
		t.Errorf("got %d lines, want %d, one for all other kinds, and their count", n, maxKinds)
	}
}
