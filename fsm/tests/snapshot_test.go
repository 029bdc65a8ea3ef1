package fsm_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cespare/xxhash/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// Several snapshots of the same view can be written at the same time, because writing changes no object. The race
// detector finds any change.
func TestWriteSnapshotConcurrently(t *testing.T) {
	b := newTestCluster(t)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: testTenant, WorkerId: b.nextID(), Name: "w", Actions: []string{"a:b"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
	}}})
	view := b.m.View()
	var both sync.WaitGroup
	for range 2 {
		both.Go(func() {
			if err := view.WriteSnapshot(io.Discard); err != nil {
				t.Error(err)
			}
		})
	}
	both.Wait()
}

// newPlayerWithAllObjects returns a machine that has an object of each kind that a snapshot can contain.
func newPlayerWithAllObjects(t *testing.T) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a b<a:wait=event/e/input.n>1", "worker one 3 w", "trigger r w", "trigger s w parent=r.a key=k", "start r.a")
	p.apply(putLogs(&limpetv1.LogLine{TaskRunId: string(p.task("r.a").ID), Message: "line"}))
	p.apply(putChunks(&limpetv1.Chunk{TaskRunId: string(p.task("r.a").ID), Message: []byte("chunk")}))
	p.apply(recordAct(testTenant, "ops", "look"))
	p.playLines("complete r.a")
	push := &limpetv1.Command{RequestId: []byte("once"), Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Events: []*limpetv1.Event{{Id: p.nextID(), Key: "e", Payload: []byte(`{"n":2}`)}},
	}}}
	p.m.ApplyCommands([]fsm.Command{push}) // without the scheduler, which would evaluate the condition
	return p
}

// frame is one record of a snapshot: its kind, and its content without the length.
type frame struct {
	kind byte
	body []byte
}

func frames(t *testing.T, v state.View) (out []frame) {
	t.Helper()
	var buf bytes.Buffer
	if err := v.WriteSnapshot(&buf); err != nil {
		t.Fatal(err)
	}
	for b := buf.Bytes(); len(b) > 0; {
		n, size := binary.Uvarint(b[1:])
		at := 1 + size
		out = append(out, frame{b[0], b[at : at+int(n)]})
		b = b[at+int(n):]
	}
	return out
}

// encodeFrames returns the bytes of a snapshot that consists of the given frames.
func encodeFrames(all ...frame) (out []byte) {
	for _, f := range all {
		out = append(binary.AppendUvarint(append(out, f.kind), uint64(len(f.body))), f.body...)
	}
	return out
}

func footer(count int, sum uint64) frame {
	return frame{2, binary.AppendUvarint(append(binary.AppendUvarint([]byte{1 << 3}, uint64(count)), 2<<3), sum)}
}

func hashFrames(all []frame) uint64 {
	sum := xxhash.New()
	for _, f := range all {
		_, _ = sum.Write(append([]byte{f.kind}, f.body...))
	}
	return sum.Sum64()
}

// The footer contains the hash of the state, which shows a node whether the snapshot is complete. All builds must write
// the records in the same order, because the hash depends on it.
func TestSnapshotRecordsAndHash(t *testing.T) {
	v := newPlayerWithAllObjects(t).m.View()
	all := frames(t, v)
	var kinds []byte
	for _, f := range all {
		if !slices.Contains(kinds, f.kind) {
			kinds = append(kinds, f.kind)
		}
	}
	if want := []byte{1, 3, 4, 5, 6, 7, 8, 9, 10, 11, 13, 12, 14, 15, 16, 17, 18, 2}; !slices.Equal(kinds, want) {
		t.Errorf("the kinds of records are %v, want %v", kinds, want)
	}
	data := all[:len(all)-1]
	if got := hashFrames(data); got != v.Hash() {
		t.Errorf("the records have the hash %x, and the state %x; want them to be equal", got, v.Hash())
	}
	if diff := tables.Differences(v, restoreView(t, v)); len(diff) > 0 {
		t.Errorf("the restored state differs (-live +restored): %s", diff)
	}
	m, err := fsm.ReadSnapshot(bytes.NewReader(encodeFrames(append(data, footer(len(data), v.Hash()))...)))
	if err != nil || m.View().Hash() != v.Hash() {
		t.Errorf("a snapshot that was assembled by the test cannot be read: %v", err)
	}
}

func TestReadDamagedSnapshot(t *testing.T) {
	all := frames(t, newPlayerWithAllObjects(t).m.View())
	data := all[:len(all)-1]
	n := len(data)
	whole := func(all ...frame) []byte { return encodeFrames(append(all, footer(len(all), hashFrames(all)))...) }
	with := func(i int, f frame) []byte { return whole(slices.Insert(slices.Clone(data), i, f)...) }
	future := append([]byte{1 << 3, state.SnapshotFormat + 1}, data[0].body[2:]...) // the header's first field is the format
	for _, c := range []struct {
		name string
		raw  []byte
		want string // the place or the value that the error names
	}{
		{"empty", nil, "record 0"},
		{"without a header", whole(data[1:]...), "header"},
		{"of a later format", whole(append([]frame{{1, future}}, data[1:]...)...), fmt.Sprint("format ", state.SnapshotFormat+1)},
		{"with a record of a later kind", with(1, frame{99, nil}), "kind 99"},
		{"with a field of a later build", with(n, frame{18, []byte{15 << 3, 7}}), "1 fields"},
		{"with a missing record", encodeFrames(append(slices.Clone(data[:n-1]), footer(n, hashFrames(data[:n-1])))...), fmt.Sprint(n, " records")},
		{"with another sum", encodeFrames(append(slices.Clone(data), footer(n, hashFrames(data)+1))...), fmt.Sprintf("%x", hashFrames(data)+1)},
		{"with a record that is too long", []byte{1, 0xff, 0xff, 0xff, 0xff, 0x7f}, "34359738367 bytes"},
		{"with an invalid record", with(1, frame{4, []byte{0xff}}), "record 1: decode"},
		{"with an invalid header", whole(frame{1, []byte{0xff}}), "record 0: decode"},
		{"with an invalid child", with(1, frame{12, []byte{0xff}}), "record 1: decode"},
		{"with an invalid footer", encodeFrames(append(slices.Clone(data), frame{2, []byte{0xff}})...), "footer: decode"},
	} {
		m, err := fsm.ReadSnapshot(bytes.NewReader(c.raw))
		if err == nil || m != nil || !strings.Contains(err.Error(), c.want) ||
			errors.Is(err, state.ErrNewer) != strings.Contains(c.name, "later") {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
	raw := encodeFrames(all...)
	for n := 0; n < len(raw); n += 7 {
		if _, err := fsm.ReadSnapshot(bytes.NewReader(raw[:n])); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatalf("cut after %d of %d bytes: %v, want an error that the snapshot is cut short", n, len(raw), err)
		}
	}
}

// fullDisk is a writer that has room for a limited number of bytes.
type fullDisk struct{ room int }

var errFull = errors.New("no space left on device")

func (d *fullDisk) Write(b []byte) (int, error) {
	if d.room -= len(b); d.room < 0 {
		return 0, errFull
	}
	return len(b), nil
}

// An incomplete snapshot must not replace an older one.
func TestWriteSnapshotToFullDisk(t *testing.T) {
	p := newPlayerWithAllObjects(t)
	for range 3 { // more than one write
		p.apply(putLogs(&limpetv1.LogLine{TaskRunId: string(p.task("r.a").ID), Message: strings.Repeat("x", 1<<20-1000)}))
	}
	var size bytes.Buffer
	if err := p.m.View().WriteSnapshot(&size); err != nil {
		t.Fatal(err)
	}
	for _, room := range []int{0, 1 << 20, 2 << 20, size.Len() - 1} {
		if err := p.m.View().WriteSnapshot(&fullDisk{room}); !errors.Is(err, errFull) {
			t.Errorf("on a disk with room for %d of %d bytes: %v, want the error of the disk", room, size.Len(), err)
		}
	}
	if err := p.m.View().WriteSnapshot(&fullDisk{size.Len()}); err != nil {
		t.Errorf("on a disk with room for all: %v, want no error", err)
	}
}
