package history

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// modelEpoch is the wall-clock time at the cluster time 0. It is the start of virtual time.
const modelEpoch = 946684800 * int64(time.Second)

// endedRun returns a record of the n-th run. The run has two tasks, and ends at the given cluster time.
func endedRun(n int, created, finished time.Duration, status state.Status) *state.Archived {
	a := newTestRun(n)
	r := a.Run
	r.Tenant, r.Workflow, r.Version = state.TenantID(fmt.Sprint("tenant ", n%2)), state.WorkflowID(secondTaskID(n%3)), "v"
	r.Status, r.CreatedAt, r.FinishedAt = status, state.Instant(created), state.Instant(finished)
	r.CreatedWall, r.FinishedWall = modelEpoch+int64(created), modelEpoch+int64(finished)
	if n%5 != 0 {
		r.StartedWall = r.CreatedWall + int64(finished-created)/3
	}
	if n%7 == 0 {
		r.ParentTaskRun = secondTaskID(n / 14)
	}
	if n%3 == 1 {
		r.Sticky = &state.RunKey{ID: modelKey(n)}
		a.Logs = []*state.LogLine{{Task: r.Tasks[0], Run: r.ID, Seq: state.Seq(finished)}}[:n%2]
	}
	t := a.Tasks[1]
	t.Index, t.Status, t.Error, t.AssignedWall, t.FinishedWall = 1, status, fmt.Sprint("error ", n%4), r.StartedWall, r.FinishedWall
	return a
}

// modelKey returns the sticky key of the n-th run, if it has one. Only runs with similar numbers share a key.
func modelKey(n int) state.KeyID { return state.KeyID(fmt.Sprint("t/chat/", n/20)) }

func copiesOf(runs ...*state.Archived) (records []storedRun) {
	for _, a := range runs {
		records = append(records, storedRun{state.EndOf(a.Run), a.Encode(nil), a})
	}
	return records
}

// writeAsEarlierRelease appends runs to a file without changing its index.
func writeAsEarlierRelease(tb testing.TB, path string, runs []*state.Archived) {
	tb.Helper()
	f, err := openFile(path, 0)
	if err != nil {
		tb.Fatal(err)
	}
	err = f.db.Update(func(tx *bbolt.Tx) error {
		var records []newRecord
		for _, a := range runs {
			records = append(records, newRecord{run: a, hasRow: true})
		}
		return writeRecords(&indexWriter{tx: tx}, records)
	})
	if err := cmp.Or(err, f.close()); err != nil {
		tb.Fatal(err)
	}
}

// model makes random changes to a store, and knows which records the store must have.
type model struct {
	t     *testing.T
	rng   *rand.Rand
	dir   string
	store *Store

	now     time.Duration
	created []time.Duration // by the number of the run
	records map[state.RunEnd]*state.Archived
	log     []*state.Archived // the records that the log would deliver again after a crash
	missed  []*state.Archived // the records that only other nodes have
}

func (m *model) open() {
	m.store = openStore(m.t, m.dir)
	if m.store.disk != nil {
		m.store.disk.runsPerStep = 20
		m.store.disk.cfg.MaxAge = filesPerStore * 10 * time.Minute // makes several files for copies
	}
}

func (m *model) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

// endRuns returns some new records. Some of them belong to runs that have ended before.
func (m *model) endRuns() (runs []*state.Archived) {
	for range 1 + m.rng.IntN(40) {
		m.now += time.Duration(1 + m.rng.Int64N(int64(5*time.Second)))
		n := len(m.created)
		if n > 0 && m.rng.IntN(4) == 0 {
			n -= 1 + m.rng.IntN(min(n, []int{3, n}[m.rng.IntN(2)]))
		} else {
			m.created = append(m.created, max(0, m.now-time.Duration(m.rng.Int64N(int64(3*time.Minute)))))
		}
		a := endedRun(n, m.created[n], m.now, []state.Status{state.Completed, state.Failed, state.Cancelled}[m.rng.IntN(3)])
		if m.rng.IntN(4) == 0 { // the restore of a backup has moved the time
			a.Run.CreatedAt = a.Run.FinishedAt
		}
		runs = append(runs, a)
	}
	return runs
}

func (m *model) expect(runs []*state.Archived) []*state.Archived {
	for _, a := range runs {
		m.records[state.EndOf(a.Run)] = a
	}
	return runs
}

// step makes one change, and returns its name.
func (m *model) step() string {
	switch action := m.rng.IntN(14); {
	case action < 3:
		runs := m.expect(m.endRuns())
		m.log = append(m.log, runs...)
		m.store.Add(runs)
		return "add"
	case action < 5:
		m.missed = append(m.missed, m.endRuns()...)
		m.rng.Shuffle(len(m.missed), func(i, j int) { m.missed[i], m.missed[j] = m.missed[j], m.missed[i] })
		n := m.rng.IntN(len(m.missed))
		_, err := m.store.addCopies(copiesOf(slices.Concat(m.expect(m.missed[:n]), m.log[max(0, len(m.log)-3):])...))
		m.must(err)
		m.missed = m.missed[n:]
		return "copy"
	case action == 5:
		n := min(5, len(m.missed))
		m.log, m.missed = append(m.log, m.expect(m.missed[:n])...), m.missed[n:]
		m.store.Add(m.log)
		return "add late and repeated records"
	case action < 8 || m.dir == "":
		m.must(m.store.Flush())
		return "flush"
	case action == 8:
		_, err := m.store.disk.createFile("%010d", &m.store.disk.nextNumber)
		m.must(err)
		return "begin a file"
	case action == 9:
		m.crash()
		return "crash"
	case action == 10:
		number := max(1, m.store.disk.nextNumber-m.rng.IntN(2))
		files := m.store.disk.list()
		m.must(m.store.Close())
		for _, f := range files {
			dropTags(m.t, f.path, func() bool { return m.rng.IntN(2) == 0 })
		}
		if m.rng.IntN(2) == 0 {
			writeAsEarlierRelease(m.t, filepath.Join(m.dir, fmt.Sprintf("%010d.history", number)), m.expect(m.endRuns()))
		}
		m.open()
		return "reopen"
	}
	for range 1 + m.rng.IntN(25) {
		_, err := m.store.buildIndexStep()
		m.must(err)
	}
	return "index"
}

// crash stops the store after it has marked the rows for the next flush, and replays the log.
func (m *model) crash() {
	_, _ = m.store.disk.writeTo(m.store.listUnwritten(), nil, func([]newRecord) (*historyFile, int, error) { return nil, 0, errNewer })
	m.must(m.store.Abandon())
	m.open()
	m.store.Add(m.log)
}

func (m *model) check(when string) {
	all := slices.SortedFunc(maps.Keys(m.records), comparePositions)
	if len(all) == 0 {
		return
	}
	latest := map[state.RunID]state.RunEnd{}
	for _, p := range all {
		latest[p.Run] = p
	}
	m.checkRows(when, all, latest, state.RunEnd{})
	m.checkRows(when, all, latest, all[m.rng.IntN(len(all))])
	m.checkKey(when, all, latest)
	m.checkSummary(when, all, latest)
	m.checkDigests(when, all)
	for range 10 {
		want := m.records[latest[all[m.rng.IntN(len(all))].Run]]
		if got, _, err := m.store.Get(string(want.Tasks[m.rng.IntN(2)].ID)); err != nil || got == nil || got.Run.FinishedAt != want.Run.FinishedAt {
			m.t.Fatalf("%s: Get returned %+v, %v; want %+v", when, got, err, want.Run)
		}
	}
}

func (m *model) checkRows(when string, all []state.RunEnd, latest map[state.RunID]state.RunEnd, end state.RunEnd) {
	var got, want []runindex.Row
	for _, p := range slices.Backward(all) {
		if latest[p.Run] == p && (end == state.RunEnd{} || p.Before(end)) {
			want = append(want, runindex.RowOfRecord(m.records[p]))
		}
	}
	m.must(m.store.VisitRows(end, nil, func(row *runindex.Row, read func() (*state.Archived, error)) bool {
		if isUnknown(row.Tag) && slices.ContainsFunc(m.store.disk.list(), lacksTags) {
			row.Tag = runindex.TagOf(m.records[row.End])
		}
		if got = append(got, *row); m.rng.IntN(20) == 0 {
			if a, err := read(); err != nil || a == nil || state.EndOf(a.Run) != row.End {
				m.t.Fatalf("%s: read returned %+v, %v for %v", when, a, err, row.End)
			}
		}
		return true
	}))
	if !slices.Equal(got, want) {
		m.t.Fatalf("%s: rows before %v (-want +got):\n%s", when, end, gocmp.Diff(want, got))
	}
}

func lacksTags(f *historyFile) bool { return f.content().untaggedUpTo != state.RunEnd{} }

func (m *model) checkKey(when string, all []state.RunEnd, latest map[state.RunID]state.RunEnd) {
	key := modelKey(m.rng.IntN(len(m.created)))
	var want []state.RunEnd
	for _, p := range slices.Backward(all) {
		if sticky := m.records[p].Run.Sticky; latest[p.Run] == p && sticky != nil && sticky.ID == key {
			want = append(want, p)
		}
	}
	if got, _, _ := searchKey(m.t, m.store, key); !slices.Equal(got, want) {
		m.t.Fatalf("%s: the key %s has the runs %v, want %v", when, key, got, want)
	}
}

func (m *model) checkSummary(when string, all []state.RunEnd, latest map[state.RunID]state.RunEnd) {
	sample := m.records[all[m.rng.IntN(len(all))]].Run
	q := runindex.Query{Tenant: sample.Tenant, Without: []state.RunEnd{{At: 1, Run: "unknown"}}}
	if m.rng.IntN(2) == 0 {
		q.Workflow = sample.Workflow
	}
	if m.rng.IntN(2) == 0 {
		q.Since = runindex.MinuteOf(sample.FinishedWall)
	}
	for range 30 {
		q.Without = append(q.Without, all[m.rng.IntN(len(all))])
	}
	got, err := m.store.Summary(q)
	m.must(err)
	want := &runindex.Summary{}
	for _, p := range all {
		one := q
		if latest[p.Run] != p {
			one.Without = []state.RunEnd{p}
		}
		want.AddRun(one, m.records[p])
	}
	maps.DeleteFunc(want.Minutes, func(minute runindex.Minute, _ *runindex.Counts) bool { return minute < q.Since })
	if got, want := formatSummary(got), formatSummary(want); !slices.Equal(got, want) {
		m.t.Fatalf("%s: summary (-want +got):\n%s", when, gocmp.Diff(want, got))
	}
}

// formatSummary returns the last position, and a line for each minute that isn't empty.
func formatSummary(s *runindex.Summary) []string {
	lines := []string{fmt.Sprint(s.Last)}
	for _, minute := range slices.Sorted(maps.Keys(s.Minutes)) {
		c := s.Minutes[minute]
		c.Durations = slices.DeleteFunc(c.Durations, func(d runindex.Durations) bool { return d.Runs == 0 && d.Micro == 0 })
		if text := fmt.Sprint(*c); text != fmt.Sprint(runindex.Counts{}) {
			lines = append(lines, fmt.Sprint(minute, text))
		}
	}
	return lines
}

func (m *model) checkDigests(when string, all []state.RunEnd) {
	from := all[m.rng.IntN(len(all))].At
	r := timeRange{from, from + 1 + state.Instant(m.rng.Int64N(1<<(30+m.rng.IntN(14))))}
	got, err := m.store.digests(r, r.shift())
	m.must(err)
	for i := range got {
		var want digest
		for _, p := range all {
			if r.part(i, r.shift()).contains(p.At) {
				want.add(digestOf(p))
			}
		}
		if got[i] != want {
			m.t.Fatalf("%s: part %d of %v has the digest %v, want %v", when, i, r, got[i], want)
		}
	}
}

// Rows, summaries, digests and Get must be right after any sequence of changes. With the seed 0, the store has no
// directory.
func TestIndexMatchesTheRecords(t *testing.T) { compareIndexWithRecords(t, 0, 1, 2) }

func TestIndexMatchesTheRecords_Release(t *testing.T) { compareIndexWithRecords(t, 3, 4, 5, 6, 7) }

func compareIndexWithRecords(t *testing.T, seeds ...uint64) {
	t.Helper()
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 2)), records: map[state.RunEnd]*state.Archived{}}
				if seed > 0 {
					m.dir = t.TempDir()
				}
				m.open()
				defer func() { _ = m.store.Close() }()
				for i := range 40 {
					m.check(fmt.Sprintf("step %d, %s", i, m.step()))
				}
			})
		})
	}
}
