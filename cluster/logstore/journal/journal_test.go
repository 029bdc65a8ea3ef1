package journal

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

const testSize = 8 * pageSize

// simulatedMachine simulates the disk of a node, with the two files and the backend. After stepsLeft writes and syncs,
// the power fails, and nothing is written any more.
type simulatedMachine struct {
	mu          sync.Mutex // files are flushed in the background
	rng         *rand.Rand
	faults      *rand.Rand // random numbers for the files and the backend
	stepsLeft   int        // number of writes and syncs until the power fails
	powerOff    bool
	failureRate int // on average, one of this number of writes and syncs fails; 0 means none
	disks       [Files]*simulatedFile
	logs        map[uint64]*raft.Log // entries in the backend, which are always durable
}

var (
	errPowerFailed = errors.New("no power")
	errFull        = errors.New("no space left on device")
)

// countStep counts a write or sync, and reports whether there is still power for it.
func (w *simulatedMachine) countStep() bool {
	w.stepsLeft--
	w.powerOff = w.powerOff || w.stepsLeft == 0
	return !w.powerOff
}

// currentStepFails reports whether the current write or sync must return an error. It may take effect nevertheless.
func (w *simulatedMachine) currentStepFails() bool {
	return w.failureRate > 0 && w.faults.IntN(w.failureRate) == 0
}

// simulatedFile is a file that loses unsynced writes in a crash.
type simulatedFile struct {
	machine *simulatedMachine
	content []byte // what readers get while there is power
	durable []byte // what remains after a crash
	dirty   []int  // sectors with unsynced writes
}

const sectorSize = 512

func (d *simulatedFile) ReadAt(p []byte, at int64) (int, error) {
	d.machine.mu.Lock()
	defer d.machine.mu.Unlock()
	return copy(p, d.content[at:]), nil
}

func (d *simulatedFile) WriteAt(p []byte, at int64) (int, error) {
	d.machine.mu.Lock()
	defer d.machine.mu.Unlock()
	if d.machine.powerOff {
		return 0, errPowerFailed
	}
	copy(d.content[at:], p)
	for s := int(at) / sectorSize; s*sectorSize < int(at)+len(p); s++ {
		d.dirty = append(d.dirty, s)
	}
	switch {
	case !d.machine.countStep():
		return 0, errPowerFailed
	case d.machine.currentStepFails():
		return 0, errFull
	}
	return len(p), nil
}

func (d *simulatedFile) Sync() error {
	d.machine.mu.Lock()
	defer d.machine.mu.Unlock()
	if !d.machine.countStep() {
		return errPowerFailed
	}
	if d.machine.currentStepFails() {
		if d.machine.faults.IntN(2) == 0 {
			d.dirty = nil // some systems drop data that they could not write
		}
		return errFull
	}
	for _, s := range d.dirty {
		copy(d.durable[s*sectorSize:(s+1)*sectorSize], d.content[s*sectorSize:(s+1)*sectorSize])
	}
	d.dirty = nil
	return nil
}

func (d *simulatedFile) Close() error { return nil }
func (d *simulatedFile) Name() string { return "disk" }

// crash keeps none, some or all of the unsynced writes.
func (d *simulatedFile) crash() {
	part := d.machine.faults.IntN(3)
	for _, s := range d.dirty {
		if part == 2 || (part == 1 && d.machine.faults.IntN(2) == 0) {
			copy(d.durable[s*sectorSize:(s+1)*sectorSize], d.content[s*sectorSize:(s+1)*sectorSize])
		}
	}
	d.dirty = nil
	copy(d.content, d.durable)
}

// simulatedBackend is the backend of a journal. Each write is atomic and durable.
type simulatedBackend struct{ *simulatedMachine }

func (b simulatedBackend) change(do func()) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.powerOff {
		return errPowerFailed
	}
	late := b.faults.IntN(2) == 0 // a failed write may take effect
	power, fails := b.countStep(), b.currentStepFails()
	if (power && !fails) || late {
		do()
	}
	switch {
	case b.powerOff:
		return errPowerFailed
	case fails:
		return errFull
	}
	return nil
}

func (b simulatedBackend) StoreLog(l *raft.Log) error { return b.StoreLogs([]*raft.Log{l}) }

func (b simulatedBackend) StoreLogs(logs []*raft.Log) error {
	return b.change(func() {
		for _, l := range logs {
			b.logs[l.Index] = l
		}
	})
}

func (b simulatedBackend) DeleteRange(first, last uint64) error {
	return b.change(func() {
		for i := first; i <= last; i++ {
			delete(b.logs, i)
		}
	})
}

func (b simulatedBackend) GetLog(index uint64, l *raft.Log) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if found := b.logs[index]; found != nil {
		*l = *found
		return nil
	}
	return raft.ErrLogNotFound
}

func (b simulatedBackend) FirstIndex() (uint64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var first uint64
	for i := range b.logs {
		if first == 0 || i < first {
			first = i
		}
	}
	return first, nil
}

func (b simulatedBackend) LastIndex() (uint64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var last uint64
	for i := range b.logs {
		last = max(last, i)
	}
	return last, nil
}

func newSimulatedMachine(seed uint64) *simulatedMachine {
	w := &simulatedMachine{logs: map[uint64]*raft.Log{}}
	w.rng, w.faults = rand.New(rand.NewPCG(seed, 1)), rand.New(rand.NewPCG(seed, 2))
	for i := range w.disks {
		w.disks[i] = &simulatedFile{machine: w, content: NewFileContent(testSize), durable: NewFileContent(testSize)}
	}
	return w
}

func (w *simulatedMachine) open() (*Store, error) {
	var f [Files]File
	for i, d := range w.disks {
		f[i] = d
	}
	return New(f, testSize, simulatedBackend{w})
}

// crash turns the power off and on again.
func (w *simulatedMachine) crash() {
	for _, d := range w.disks {
		d.crash()
	}
	w.powerOff, w.stepsLeft, w.failureRate = false, -1, 0
}

// expectedLog contains the entries that a log must have. After a crash or an error, the log may have the entries of one
// of the alternatives instead, because the effect of a failed write is unknown until another write succeeds.
type expectedLog struct {
	logs         map[uint64]string
	alternatives []map[uint64]string
}

func entryText(l *raft.Log) string {
	return fmt.Sprint(l.Index, l.Term, l.Type, l.AppendedAt.UnixNano(), string(l.Data), string(l.Extensions))
}

func readEntries(tb testing.TB, s raft.LogStore) map[uint64]string {
	tb.Helper()
	first, err := s.FirstIndex()
	if err != nil {
		tb.Fatal(err)
	}
	last, err := s.LastIndex()
	if err != nil {
		tb.Fatal(err)
	}
	out := map[uint64]string{}
	for i := first; i <= last && last > 0; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err == nil {
			out[i] = entryText(&l)
		} else if !errors.Is(err, raft.ErrLogNotFound) {
			tb.Fatal(err)
		}
	}
	return out
}

func sameEntries(a, b map[uint64]string) bool {
	return maps.Equal(a, b)
}

func (m *expectedLog) clone() map[uint64]string {
	return maps.Clone(m.logs)
}

// randomChange makes a random change to the log and to the model. It returns false when the power fails.
func (m *expectedLog) randomChange(tb testing.TB, w *simulatedMachine, s *Store, term *uint64) bool {
	tb.Helper()
	next := m.clone()
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	var err error
	switch k := w.rng.IntN(20); {
	case k == 0 && last > first: // a new leader replaces the newest entries
		from := last - w.rng.Uint64N(min(last-first, 5))
		*term++
		for i := from; i <= last; i++ {
			delete(next, i)
		}
		err = s.DeleteRange(from, last)
	case k == 1 && last > first: // old entries are deleted
		to := first + w.rng.Uint64N(last-first)
		for i := first; i <= to; i++ {
			delete(next, i)
		}
		err = s.DeleteRange(first, to)
	default:
		at := last + 1
		switch w.rng.IntN(30) {
		case 0:
			at += 5 // a snapshot of another node leaves a gap in the log
		case 1:
			if last > first { // Raft doesn't do this, but the interface allows it
				at = last
				*term++
			}
		}
		var logs []*raft.Log
		for i := range 1 + w.rng.IntN(4) {
			l := &raft.Log{Index: at + uint64(i), Term: *term, Type: raft.LogType(w.rng.IntN(6)), Data: bytes.Repeat([]byte{byte(w.rng.IntN(256))}, w.rng.IntN(3000))}
			if w.rng.IntN(20) == 0 {
				l.Data = bytes.Repeat([]byte("x"), testSize)
			}
			if w.rng.IntN(2) == 0 {
				l.AppendedAt, l.Extensions = time.Unix(0, w.rng.Int64()), []byte("e")
			}
			logs = append(logs, l)
			next[l.Index] = entryText(l)
		}
		err = s.StoreLogs(logs)
	}
	switch {
	case err == nil:
		m.logs, m.alternatives = next, nil
	case errors.Is(err, errFull):
		if got := readEntries(tb, s); !sameEntries(got, m.logs) && !sameEntries(got, next) {
			tb.Fatal("a failed write took effect partly")
		}
		m.alternatives = append(m.alternatives, next, m.logs)
		m.logs = readEntries(tb, s)
	case errors.Is(err, errPowerFailed):
		m.alternatives = append(m.alternatives, next)
		return false
	default:
		tb.Fatal(err)
	}
	return true
}

// After a crash, the log must contain all acknowledged entries, and no deleted ones. Each unacknowledged write must
// have taken effect completely or not at all.
func TestCrashKeepsAcknowledgedWrites(t *testing.T) { crashWithSeeds(t, 0, 100) }

func TestCrashKeepsAcknowledgedWrites_Release(t *testing.T) { crashWithSeeds(t, 100, 300) }

func crashWithSeeds(t *testing.T, first, end uint64) {
	t.Helper()
	for seed := first; seed < end; seed++ {
		w, m, term := newSimulatedMachine(seed), &expectedLog{logs: map[uint64]string{}}, uint64(1)
		for life := range 6 {
			s, err := w.open()
			if err == nil {
				err = m.check(t, s)
			}
			if err != nil {
				t.Fatalf("seed %d, start %d: %v", seed, life, err)
			}
			w.stepsLeft, w.failureRate = 1+w.rng.IntN(80), 0
			if seed%2 == 0 {
				w.failureRate = 12
			}
			for m.randomChange(t, w, s, &term) {
				if w.rng.IntN(60) == 0 {
					m.stop(t, w, s)
					break
				}
				if w.rng.IntN(4) == 0 && !sameEntries(readEntries(t, s), m.logs) {
					t.Fatalf("seed %d, start %d: got entries %v, want %v", seed, life, readEntries(t, s), m.logs)
				}
			}
			s.waitForFlush()
			w.crash()
			for w.rng.IntN(3) == 0 { // the power fails again during the start
				w.stepsLeft = 1 + w.rng.IntN(6)
				if s, err := w.open(); err == nil {
					_ = s
				} else if !errors.Is(err, errPowerFailed) {
					t.Fatalf("seed %d, start %d: %v", seed, life, err)
				}
				w.crash()
			}
		}
	}
}

// stop closes the log. If that succeeds, it changes the backend as a version without a journal would.
func (m *expectedLog) stop(tb testing.TB, w *simulatedMachine, s *Store) {
	tb.Helper()
	if s.Close() != nil {
		return
	}
	w.stepsLeft, w.failureRate = -1, 0
	old := simulatedBackend{w}
	last, _ := old.LastIndex()
	if last > 0 {
		_ = old.DeleteRange(last, last)
		l := &raft.Log{Index: last, Term: 99, Data: []byte("without a journal")}
		if err := old.StoreLog(l); err != nil {
			tb.Fatal(err)
		}
	}
	m.logs, m.alternatives = readEntries(tb, old), nil
}

// check compares a reopened log with the model. Then it makes the model equal to the log.
func (m *expectedLog) check(tb testing.TB, s *Store) error {
	tb.Helper()
	got := readEntries(tb, s)
	if !sameEntries(got, m.logs) && !slices.ContainsFunc(m.alternatives, func(alternatives map[uint64]string) bool { return sameEntries(got, alternatives) }) {
		return fmt.Errorf("the log has the entries %v, want %v", slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(m.logs)))
	}
	m.logs, m.alternatives = got, nil
	return nil
}

// waitForFlush waits until no flush is running.
func (s *Store) waitForFlush() {
	if s.flushResult != nil {
		s.flushResult <- <-s.flushResult
	}
}

func newEntry(i uint64, data string) *raft.Log {
	return &raft.Log{Index: i, Term: 1, Data: []byte(data)}
}

// If a damaged frame is followed by a valid one, its entries were acknowledged. So the damage must not be ignored.
func TestDamagedFramesAreDetected(t *testing.T) {
	w := newSimulatedMachine(1)
	s, err := w.open()
	if err != nil {
		t.Fatal(err)
	}
	for i := range uint64(3) {
		if err := s.StoreLog(newEntry(i+1, "entry")); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		at   int
		want string // expected error; empty if the damage cannot be detected
	}{
		{0, "byte 0"},
		{9, "byte 0"},
		{len(magic) - 1, "byte 0"}, // the checksum shows that the version of the format is damaged, and not newer
		{pageSize + 1, "byte 4096"},
		{2*pageSize + offsetEntries + 3, "byte 8192"},
		{3*pageSize + offsetEntries, ""},
		{3*pageSize + 4000, ""},
	} {
		d := w.disks[s.currentFile]
		d.content[c.at] ^= 1
		_, err := New([Files]File{d, w.disks[1-s.currentFile]}, testSize, simulatedBackend{newSimulatedMachine(2)})
		d.content[c.at] ^= 1
		copy(d.content, d.durable)
		if (err == nil) != (c.want == "") || (err != nil && (!errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), c.want))) {
			t.Errorf("a change at %d: got error %v, want %q", c.at, err, c.want)
		}
	}
}

// The frame of a failed write must not be valid after a restart, even if the next frame doesn't fit into the same file
// and goes to the other one.
func TestFailedWriteIsNotReadAfterTheNextWrite(t *testing.T) {
	for current := range Files {
		writeAfterFailure(t, current)
	}
}

func writeAfterFailure(t *testing.T, current int) {
	t.Helper()
	w := newSimulatedMachine(1)
	full := &failingBackend{simulatedBackend: simulatedBackend{w}}
	s, err := New([Files]File{w.disks[0], w.disks[1]}, testSize, full)
	if err != nil {
		t.Fatal(err)
	}
	s.currentFile = current
	last := uint64(testSize/pageSize - 3) // leaves space for two pages in the file
	for i := range last {
		if err := s.StoreLog(newEntry(i+1, "entry")); err != nil {
			t.Fatal(err)
		}
	}
	w.failureRate = 1
	if err := s.StoreLog(newEntry(last+1, "failed")); !errors.Is(err, errFull) {
		t.Fatal(err)
	}
	for _, d := range w.disks { // the failed write takes effect nevertheless
		copy(d.durable, d.content)
	}
	w.failureRate, full.failures = 0, 1
	big := newEntry(last+1, strings.Repeat("x", 2*pageSize))
	for err = s.StoreLog(big); errors.Is(err, errFull); { // fails once, because the backend fails
		err = s.StoreLog(big)
	}
	if err != nil {
		t.Fatal(err)
	}
	s.waitForFlush()
	w.crash()
	if s, err = w.open(); err != nil {
		t.Fatal(err)
	}
	var l raft.Log
	if err := s.GetLog(last+1, &l); err != nil || len(l.Data) != 2*pageSize {
		t.Errorf("got entry %d with %q, %v", last+1, l.Data, err)
	}
}

// If the last frame of a full file is missing, the log has lost acknowledged entries. This must be detected even if the
// other file is intact.
func TestMissingFrameBetweenTheFilesIsDetected(t *testing.T) {
	w := newSimulatedMachine(1)
	s, err := New([Files]File{w.disks[0], w.disks[1]}, testSize, &failingBackend{simulatedBackend: simulatedBackend{w}, failures: 1})
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i < testSize/pageSize+2; i++ {
		if err := s.StoreLog(newEntry(i, "entry")); err != nil {
			t.Fatal(err)
		}
	}
	s.waitForFlush()
	w.disks[0].content[testSize-pageSize+offsetEntries] ^= 1
	if _, err := w.open(); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "frame 6") {
		t.Errorf("got error %v, want a missing frame 6", err)
	}
}

// failingBackend is a backend whose next writes fail.
type failingBackend struct {
	simulatedBackend

	failures int // number of writes that fail
}

func (f *failingBackend) StoreLogs(logs []*raft.Log) error {
	if f.failures > 0 {
		f.failures--
		return errFull
	}
	return f.simulatedBackend.StoreLogs(logs)
}

func TestNothingIsLostWhenTheBackendFails(t *testing.T) {
	w := newSimulatedMachine(1)
	full := &failingBackend{simulatedBackend: simulatedBackend{w}, failures: 7}
	s, err := New([Files]File{w.disks[0], w.disks[1]}, testSize, full)
	if err != nil {
		t.Fatal(err)
	}
	want := map[uint64]string{}
	failed := 0
	for i := uint64(1); i <= 60; {
		l := newEntry(i, strings.Repeat("x", 1000))
		if err := s.StoreLog(l); errors.Is(err, errFull) {
			failed++
			continue
		} else if err != nil {
			t.Fatal(err)
		}
		want[i] = entryText(l)
		if got := readEntries(t, s); !sameEntries(got, want) {
			t.Fatalf("after %d entries and %d failures got %d entries", i, failed, len(got))
		}
		i++
	}
	if failed != 7 || full.failures != 0 {
		t.Errorf("got %d failures, want 7; %d left", failed, full.failures)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if len(w.logs) != 60 {
		t.Errorf("got %d entries in the backend after Close, want 60", len(w.logs))
	}
	if err := s.StoreLog(newEntry(61, "late")); err == nil {
		t.Error("a closed journal accepted an entry")
	}
}

// raftBackend is a backend that also stores terms and votes.
type raftBackend struct {
	simulatedBackend

	numbers map[string]uint64
	err     error
}

func newRaftBackend(w *simulatedMachine) *raftBackend {
	return &raftBackend{simulatedBackend: simulatedBackend{w}, numbers: map[string]uint64{}}
}

func (s *raftBackend) Set([]byte, []byte) error   { return s.err }
func (s *raftBackend) Get([]byte) ([]byte, error) { return nil, raftboltdb.ErrKeyNotFound }
func (s *raftBackend) StoreLogs(l []*raft.Log) error {
	return cmp.Or(s.err, s.simulatedBackend.StoreLogs(l))
}

func (s *raftBackend) SetUint64(key []byte, v uint64) error {
	s.numbers[string(key)] = v
	return s.err
}

func (s *raftBackend) GetUint64(key []byte) (uint64, error) {
	v, ok := s.numbers[string(key)]
	if !ok {
		return 0, raftboltdb.ErrKeyNotFound
	}
	return v, nil
}

func TestOpenCreatesAndReopensTheFiles(t *testing.T) {
	dir := t.TempDir()
	w := newSimulatedMachine(1)
	both := NewFailStop(newRaftBackend(w))
	for life := range uint64(3) {
		s, err := Open(dir, both)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.StoreLog(newEntry(life+1, "entry")); err != nil {
			t.Fatal(err)
		}
		if len(w.logs) != int(life) {
			t.Fatalf("got %d entries in the backend at start %d", len(w.logs), life)
		}
		for _, g := range s.segments { // as after a crash, without a flush
			_ = g.file.Close()
		}
	}
	path := filepath.Join(dir, "raft.journal.1")
	if info, err := os.Stat(path); err != nil || info.Size() != defaultSize {
		t.Fatal(info, err)
	}
	if err := os.Truncate(path, 100); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir, both); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "raft.journal.1") {
		t.Errorf("got error %v for a truncated file", err)
	}
	if err := errors.Join(os.Remove(path), os.Remove(filepath.Join(dir, "raft.journal.0"))); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir, both); !errors.As(err, new(MissingFileError)) || !strings.Contains(err.Error(), "raft.journal.0") {
		t.Errorf("got error %v for missing files", err)
	}
}

// The journal writes to the backend in the background, when no caller can get the error. So it must report the error
// separately, and at once.
func TestBackendErrorIsReportedAtOnce(t *testing.T) {
	backend := newRaftBackend(newSimulatedMachine(1))
	failStop := NewFailStop(backend)
	told := make(chan error, 2)
	failStop.SetFailureCallback(time.Hour, func(err error) { told <- err })
	backend.err = fmt.Errorf("sync raft.db: %w", syscall.EIO)
	s, err := New([Files]File{newSimulatedMachine(1).disks[0], newSimulatedMachine(2).disks[0]}, testSize, failStop)
	if err != nil {
		t.Fatal(err)
	}
	s.monitor = failStop.monitorWrite
	for i := uint64(1); s.flushResult == nil; i++ {
		if err := s.StoreLog(newEntry(i, "entry")); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-told; !errors.Is(err, syscall.EIO) {
		t.Errorf("got error %v, want EIO", err)
	}
	backend.err = nil
	if err := failStop.SetUint64([]byte("term"), 2); !errors.Is(err, syscall.EIO) {
		t.Errorf("got error %v for the next write, want EIO", err)
	}
	if err := s.DeleteRange(1, 1); !errors.Is(err, syscall.EIO) {
		t.Errorf("got error %v for the next deletion, want EIO", err)
	}
}

// faultyFile is a file whose syncs can fail.
type faultyFile struct {
	*simulatedFile

	syncFails atomic.Bool
}

func (f *faultyFile) Sync() error {
	if f.syncFails.Load() {
		return fmt.Errorf("sync: %w", syscall.EIO)
	}
	return f.simulatedFile.Sync()
}

func TestErrorDuringAFlushIsReportedAtOnce(t *testing.T) {
	w := newSimulatedMachine(1)
	failStop := NewFailStop(newRaftBackend(w))
	told := make(chan error, 1)
	failStop.SetFailureCallback(time.Hour, func(err error) { told <- err })
	f := &faultyFile{simulatedFile: w.disks[0]}
	s, err := New([Files]File{f, w.disks[1]}, testSize, failStop)
	if err != nil {
		t.Fatal(err)
	}
	s.monitor = failStop.monitorWrite
	for i := uint64(1); s.flushResult == nil; i++ {
		f.syncFails.Store(!s.segments[0].fits(pageSize))
		if err := s.StoreLog(newEntry(i, "entry")); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-told; !errors.Is(err, syscall.EIO) {
		t.Errorf("got error %v, want EIO", err)
	}
}

func TestHangingWriteIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failStop := NewFailStop(newRaftBackend(newSimulatedMachine(1)))
		told := make(chan error, 1)
		failStop.SetFailureCallback(time.Second, func(err error) { told <- err })
		_ = failStop.writeAndReport(func() error {
			time.Sleep(2 * time.Second)
			return nil
		})
		if err := <-told; !errors.Is(err, errWriteHangs) {
			t.Errorf("got error %v, want errHangs", err)
		}
	})
}
