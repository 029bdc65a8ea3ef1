package group

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestSnapshotThresholdsGrowWithSnapshotSize(t *testing.T) {
	const mib = 1 << 20
	c := &RaftConfig{SnapshotThreshold: 8192, SnapshotBytes: 64 * mib}
	for _, x := range []struct {
		name                   string
		latest, bytes, entries uint64
		wantEntries, wantBytes bool
	}{
		{"nothing yet", 0, 0, 0, false, false},
		{"entries, no snapshot yet", 0, mib, 8192, true, false},
		{"bytes, no snapshot yet", 0, 64 * mib, 100, false, true},
		{"small snapshot doesn't change the thresholds", 64 * mib, 64 * mib, 8191, false, true},
		{"large snapshot, too few bytes", 1024 * mib, 1023 * mib, 8192, false, false},
		{"large snapshot, enough bytes", 1024 * mib, 1024 * mib, 131071, false, true},
		{"large snapshot, enough entries", 1024 * mib, mib, 131072, true, false},
	} {
		var l logSize
		l.latestSnapshotSize.Store(x.latest)
		l.bytes.Store(x.bytes)
		l.entries.Store(x.entries)
		if entries, bytes := l.reachedThresholds(c, 1); entries != x.wantEntries || bytes != x.wantBytes {
			t.Errorf("%s: due by entries %v, by bytes %v; want %v, %v", x.name, entries, bytes, x.wantEntries, x.wantBytes)
		}
	}
}

// When a node starts, Raft may load the whole log since the latest snapshot into memory, in addition to the state. So
// ReplayBytes must limit this part of the log.
func TestReplayBytesLimitsLog(t *testing.T) {
	const mib = 1 << 20
	for bytes, want := range map[uint64]bool{127 * mib: false, 128 * mib: true} {
		var l logSize
		l.latestSnapshotSize.Store(1024 * mib)
		l.bytes.Store(bytes)
		if _, due := l.reachedThresholds(&RaftConfig{SnapshotThreshold: 8192, SnapshotBytes: 64 * mib, ReplayBytes: 128 * mib}, 1); due != want {
			t.Errorf("with %d MiB of log: got due %v, want %v", bytes/mib, due, want)
		}
	}
}

// After a snapshot, the measured size of the log must start at 0 again. Otherwise, a node under load would write a
// snapshot every second.
func TestSnapshotResetsLogSize(t *testing.T) {
	c := &RaftConfig{SnapshotThreshold: 2, SnapshotBytes: 100}
	var l logSize
	for range 2 {
		l.addEntry(50)
	}
	if entries, bytes := l.reachedThresholds(c, 1); !entries || !bytes {
		t.Errorf("first snapshot: got due by entries %v, by bytes %v, want both", entries, bytes)
	}
	l.reset()
	l.addEntry(99)
	if entries, bytes := l.reachedThresholds(c, 1); entries || bytes {
		t.Errorf("after the reset: got due by entries %v, by bytes %v, want neither", entries, bytes)
	}
}

// All nodes apply the same log, so without random factors they would write their snapshots at the same time.
func TestNodesRarelyWriteSnapshotsAtSameTime(t *testing.T) {
	c := &RaftConfig{SnapshotThreshold: 8192, SnapshotBytes: 64 << 20}
	const nodes, seconds, entriesPerSecond = 3, 24 * 3600, 200
	r := rand.New(rand.NewPCG(1, 2))
	var logs [nodes]logSize
	var factors [nodes]float64
	for n := range factors {
		factors[n] = randomThresholdFactor(r.Float64())
	}
	written, together := 0, 0
	for range seconds {
		now := 0
		for n := range logs {
			for range entriesPerSecond {
				logs[n].addEntry(100)
			}
			if entries, _ := logs[n].reachedThresholds(c, factors[n]); entries {
				logs[n].reset()
				factors[n] = randomThresholdFactor(r.Float64())
				now++
			}
		}
		written += now
		if now > 1 {
			together += now
		}
	}
	if least := nodes * seconds * entriesPerSecond / (2 * 8192); written < least || together > written/10 {
		t.Errorf("got %d snapshots, %d of them in the same second as another one; want at least %d, and at most a tenth in the same second", written, together, least)
	}
}

// The thresholds depend on the uncompressed size of the latest snapshot, whether this node has written or received it.
func TestSnapshotSizeIsMeasured(t *testing.T) {
	from, to := NewMachine(testConfig(t)), NewMachine(testConfig(t))
	var plain strings.Builder
	if err := from.View().WriteSnapshot(&plain); err != nil {
		t.Fatal(err)
	}
	s, err := from.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var sink memorySink
	if err := s.Persist(&sink); err != nil {
		t.Fatal(err)
	}
	if err := to.Restore(io.NopCloser(&sink)); err != nil {
		t.Fatal(err)
	}
	want := uint64(plain.Len())
	if got, restored := from.logSize.latestSnapshotSize.Load(), to.logSize.latestSnapshotSize.Load(); want == 0 || got != want || restored != want {
		t.Errorf("snapshot of %d bytes: got size %d after writing, %d after reading", want, got, restored)
	}
}

// failingSink fails every write.
type failingSink struct {
	memorySink

	cancelled bool
}

func (*failingSink) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

func (s *failingSink) Cancel() error {
	s.cancelled = true
	return nil
}

func TestFailedSnapshotIsCancelled(t *testing.T) {
	s, err := NewMachine(testConfig(t)).Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var sink failingSink
	if err := s.Persist(&sink); !errors.Is(err, syscall.ENOSPC) || !sink.cancelled {
		t.Errorf("got %v and a cancelled sink: %v, want ENOSPC and a cancelled sink", err, sink.cancelled)
	}
}

func TestReadSnapshotWithAndWithoutCompression(t *testing.T) {
	bed := fsm.NewMachine()
	bed.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1}, Commands: []fsm.Command{clustertest.Bootstrap(), clustertest.RegisterWorker(1), clustertest.RegisterWorker(2), clustertest.RegisterWorker(3), clustertest.RegisterWorker(4), clustertest.RegisterWorker(5)}})
	var plain, packed bytes.Buffer
	if err := bed.View().WriteSnapshot(&plain); err != nil {
		t.Fatal(err)
	}
	w := compress.Snapshot(&packed)
	if err := errors.Join(bed.View().WriteSnapshot(w), w.Close()); err != nil {
		t.Fatal(err)
	}
	want := bed.View().Hash()
	for name, b := range map[string][]byte{"compressed": packed.Bytes(), "not compressed": plain.Bytes()} {
		m, err := fsm.ReadSnapshot(compress.ReadSnapshot(bytes.NewReader(b)))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := m.View().Hash(); got != want {
			t.Errorf("%s: hash %x, want %x", name, got, want)
		}
	}
	if 2*packed.Len() > plain.Len() {
		t.Errorf("compressed %d bytes to %d, want at most half", plain.Len(), packed.Len())
	}
	for i := range packed.Bytes() {
		damaged := bytes.Clone(packed.Bytes())
		damaged[i]++
		if m, err := fsm.ReadSnapshot(compress.ReadSnapshot(bytes.NewReader(damaged))); err == nil && m.View().Hash() != want {
			t.Fatalf("a snapshot with damaged byte %d was read as another state", i)
		}
		if _, err := fsm.ReadSnapshot(compress.ReadSnapshot(bytes.NewReader(packed.Bytes()[:i]))); err == nil {
			t.Fatalf("a snapshot with only %d bytes was read without an error", i)
		}
	}
}
