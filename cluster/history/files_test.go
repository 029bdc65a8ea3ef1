//go:build unix

package history_test

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// writeThreeFiles writes the runs 1 to 9 to three files and returns their paths. It must be called in virtual time.
func writeThreeFiles(t *testing.T, cfg history.Config) (paths []string) {
	t.Helper()
	s, err := history.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	for n := 1; n <= 9; n += 3 {
		s.Add([]*state.Archived{newRun(n), newRun(n + 1), newRun(n + 2)})
		flush(t, s)
		time.Sleep(cfg.MaxAge / 8)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	paths, err = filepath.Glob(filepath.Join(cfg.Dir, "*.history"))
	if err != nil || len(paths) != 3 {
		t.Fatalf("got the files %v, %v; want 3", paths, err)
	}
	return paths
}

// modifyDatabase writes to a file of the history as another release would.
func modifyDatabase(t *testing.T, path string, do func(*bbolt.Tx) error) {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Update(do); err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
}

func setVersion(t *testing.T, path, version string) {
	t.Helper()
	modifyDatabase(t, path, func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte("format"))
		if err != nil {
			return err
		}
		return b.Put([]byte("version"), []byte(version))
	})
}

// When a node starts, only damaged files may be set aside. A file that can't be opened may be intact, because another
// process may have it open.
func TestOnlyDamagedFilesAreSetAside(t *testing.T) {
	all := []int{9, 8, 7, 6, 5, 4, 3, 2, 1}
	without := []int{9, 8, 7, 3, 2, 1} // without the runs of the second file
	for _, c := range []struct {
		name string
		// modify changes or locks the files before the node starts. It returns a function that releases the locks.
		modify      func(t *testing.T, paths []string) (end func())
		first, last []int // expected runs after the start, and a minute after end was called
		aside       bool
		says        string // expected text in the log
	}{
		{"another process reads one file", func(t *testing.T, paths []string) func() {
			t.Helper()
			return lockFiles(t, paths[1:2])
		}, without, all, false, "another process has the file"},
		{"another process reads all files", lockFiles, nil, all, false, "another process has the file"},
		{"a newer release wrote one file", func(t *testing.T, paths []string) func() {
			t.Helper()
			setVersion(t, paths[1], "2")
			return func() {}
		}, without, without, false, "its format version is 2, but this version reads up to 1"},
		{"one file is truncated", func(t *testing.T, paths []string) func() {
			t.Helper()
			if err := os.Truncate(paths[1], 20_000); err != nil {
				t.Fatal(err)
			}
			return func() {}
		}, without, without, true, "is damaged"},
		{"one file has other content", func(t *testing.T, paths []string) func() {
			t.Helper()
			if err := os.WriteFile(paths[1], bytes.Repeat([]byte("GIF89a"), 10_000), 0o600); err != nil {
				t.Fatal(err)
			}
			return func() {}
		}, without, without, true, "is damaged"},
		{"one file has an invalid version", func(t *testing.T, paths []string) func() {
			t.Helper()
			setVersion(t, paths[1], "x")
			return func() {}
		}, without, without, true, "is damaged"},
		{"the first start of an earlier release filled the disk", func(t *testing.T, paths []string) func() {
			t.Helper()
			if err := os.Truncate(paths[1], 0); err != nil {
				t.Fatal(err)
			}
			return func() {}
		}, without, without, false, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var said bytes.Buffer
				dir := t.TempDir()
				cfg := history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: 16 * time.Minute, MaxBytes: largeSize}}
				paths := writeThreeFiles(t, cfg)
				end := c.modify(t, paths)
				harmed, err := os.ReadFile(paths[1])
				if err != nil {
					t.Fatal(err)
				}
				earlier := paths[1] + ".damaged"
				if err := os.WriteFile(earlier, []byte("set aside earlier"), 0o600); err != nil {
					t.Fatal(err)
				}
				cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &said})
				began := time.Now()
				s := open(t, cfg)
				if took := time.Since(began); took > 2*time.Second {
					t.Errorf("the start took %v", took)
				}
				if got := listRunNumbers(t, s); !slices.Equal(got, c.first) {
					t.Errorf("after the start got the runs %v, want %v", got, c.first)
				}
				s.Add([]*state.Archived{newRun(10)})
				flush(t, s)
				end()
				time.Sleep(2 * time.Minute)
				if got, want := listRunNumbers(t, s), append([]int{10}, c.last...); !slices.Equal(got, want) {
					t.Errorf("at the end got the runs %v, want %v", got, want)
				}
				if !strings.Contains(said.String(), c.says) {
					t.Errorf("the log lacks %q:\n%s", c.says, said.String())
				}
				if text, err := os.ReadFile(earlier); err != nil || string(text) != "set aside earlier" {
					t.Errorf("got %.20q, %v in the file that was set aside earlier", text, err)
				}
				now := paths[1]
				if c.aside {
					now = earlier + ".2"
				}
				isReopened := len(c.last) > len(c.first) // then the store builds the index again
				if got, err := os.ReadFile(now); err != nil || (!isReopened && len(harmed) > 0 && !bytes.Equal(got, harmed)) {
					t.Errorf("%s has changed, %v", filepath.Base(now), err)
				}
			})
		})
	}
}

// lockFiles locks files like a process that reads them.
func lockFiles(t *testing.T, paths []string) (unlock func()) {
	t.Helper()
	var files []*os.File
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB); err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	return func() {
		for _, f := range files {
			if err := f.Close(); err != nil {
				t.Error(err)
			}
		}
	}
}

// unpackReleasedFile returns a new directory with the history file that a release has written.
func unpackReleasedFile(t *testing.T, release string) (dir string) {
	t.Helper()
	packed, err := os.ReadFile(filepath.Join("testdata", release+".history.gz"))
	if err != nil {
		t.Fatal(err)
	}
	raw, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	content, err := io.ReadAll(raw)
	if err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "0000000001.history"), content, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// The files of these releases have no index. They contain the runs 1 to 40.
func TestFilesOfEarlierReleasesAreRead(t *testing.T) {
	for _, release := range []string{"0.0.1", "0.0.2", "0.0.3"} {
		t.Run(release, func(t *testing.T) {
			testkit.Within(t, 4*time.Second, func(t *testing.T) {
				s := open(t, history.Config{Dir: unpackReleasedFile(t, release)})
				s.Add([]*state.Archived{newRun(41)})
				flush(t, s)
				for _, when := range []string{"before the file has an index", "with the index"} {
					for n := 1; n <= 41; n++ {
						checkSameRun(t, get(t, s, string(newRun(n).Run.ID)), newRun(n))
						checkSameRun(t, get(t, s, string(taskID(n, 1))), newRun(n))
					}
					if got := listRunNumbers(t, s); len(got) != 41 || got[0] != 41 {
						t.Errorf("%s: got the runs %v, want 41 to 1", when, got)
					}
					sum, err := s.Summary(runindex.Query{Tenant: "t"})
					if got := sum.At(runindex.MinuteOf(testRunsEnd)).Completed; got != 41 || err != nil {
						t.Errorf("%s: counted %d runs, %v; want 41", when, got, err)
					}
					if got := s.IsIndexed(); got != (when == "with the index") {
						t.Errorf("%s: IsIndexed returned %t", when, got)
					}
					time.Sleep(2 * time.Second)
				}
			})
		})
	}
}

// The file is from a node in ../testdata/releases/0.1.0.tar.gz. One of its runs has failed, and has completed after a
// retry from the history. So it has two records, of which only the second one counts.
func TestIndexOfEarlierReleaseIsUsed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := open(t, history.Config{Dir: unpackReleasedFile(t, "0.1.0")})
		if !s.IsIndexed() {
			t.Error("the store builds the index again")
		}
		var tenant state.TenantID
		listed := map[string]int64{}
		err := s.VisitRows(state.RunEnd{}, nil, func(row *runindex.Row, read func() (*state.Archived, error)) bool {
			a, err := read()
			if err != nil || a == nil {
				t.Fatalf("row %+v has no record: %v", row, err)
			}
			if want := runindex.RowOf(a.Run, a.Tasks); *row != want {
				t.Errorf("got the row %+v, want %+v", row, want)
			}
			checkSameRun(t, get(t, s, string(a.Run.ID)), a)
			tenant = row.Tenant
			listed[strings.TrimSpace(row.Status.String()+" "+row.Error)]++
			for feature, isUsed := range map[string]bool{
				"sticky key": a.Run.UsesKey(), "free run": a.Run.FreesKey(), "caller's key": a.Run.Key != "",
				"named worker": a.Run.NamedWorker != "", "retried": a.Run.ReplayedWall != 0,
				"retried from the history": a.Run.EarlierEnd != 0, "children": len(a.Children) > 0, "steps": len(a.Steps) > 0,
			} {
				if isUsed {
					listed[feature]++
				}
			}
			return true
		})
		want := map[string]int64{
			"COMPLETED": 16, "FAILED card declined": 2, "CANCELLED": 1, "sticky key": 6, "free run": 1, "caller's key": 1,
			"named worker": 1, "retried": 2, "retried from the history": 1, "children": 4, "steps": 1,
		}
		if err != nil || !maps.Equal(listed, want) {
			t.Errorf("listed %v, %v; want %v", listed, err, want)
		}
		sum, err := s.Summary(runindex.Query{Tenant: tenant})
		if err != nil {
			t.Fatal(err)
		}
		var got [3]int64
		for _, c := range sum.Minutes {
			got = [3]int64{got[0] + c.Completed, got[1] + c.Failed, got[2] + c.Cancelled}
		}
		if want := [3]int64{want["COMPLETED"], want["FAILED card declined"], want["CANCELLED"]}; got != want {
			t.Errorf("counted %v completed, failed and cancelled runs, want %v", got, want)
		}
	})
}

// From 0.2.0 on, tests/record writes the file of each release. Its index is complete, and it has the calls of classes.
func TestFilesWithCallsOfEarlierReleasesAreRead(t *testing.T) {
	files, _ := filepath.Glob("testdata/*.history.gz")
	files = slices.DeleteFunc(files, func(name string) bool { return filepath.Base(name) < "0.1.1" })
	if len(files) == 0 {
		t.Fatal("no files")
	}
	for _, file := range files {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			s := open(t, history.Config{Dir: unpackReleasedFile(t, strings.TrimSuffix(filepath.Base(file), ".history.gz"))})
			if !s.IsIndexed() {
				t.Errorf("%s: the store builds the index again", file)
			}
			time.Sleep(2 * time.Second) // the store adds the refusals
			var refused runindex.Row
			found := map[string]bool{}
			err := s.VisitRows(state.RunEnd{}, nil, func(row *runindex.Row, read func() (*state.Archived, error)) bool {
				a, err := read()
				if err != nil || a == nil || *row != runindex.RowOfRecord(a) {
					t.Fatalf("%s: got the row %+v for the record %+v, %v", file, row, a, err)
				}
				checkSameRun(t, get(t, s, string(a.Run.ID)), a)
				if row.Refusal == "sold_out" {
					refused = *row
				}
				if key := a.Run.Sticky; key != nil {
					found[fmt.Sprintf("%s %s timer=%s user=%s", row.Status, key.ID.Space(), key.Timer, key.User)] = true
				}
				return true
			})
			for _, want := range []string{
				"COMPLETED cart timer= user=", "COMPLETED cart timer=soon user=", "COMPLETED cart timer= user=ann", "FAILED cart timer= user=", "COMPLETED secret timer= user=",
			} {
				if !found[want] || err != nil {
					t.Errorf("%s: got the calls %v, %v; want %q among them", file, found, err, want)
				}
			}
			sum, err := s.Summary(runindex.Query{Tenant: refused.Tenant})
			if err != nil || sum.At(runindex.MinuteOf(refused.FinishedWall)).Refused != 1 {
				t.Errorf("%s: the refused call %+v isn't counted once: %v", file, refused, err)
			}
		})
	}
}

func TestIndexOfEarlierReleaseGetsTags(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		s := open(t, history.Config{Dir: unpackReleasedFile(t, "0.1.0")})
		time.Sleep(2 * time.Second)
		withKey := 0
		hasKey := func(tag runindex.KeyTag) bool { return tag.Hash != runindex.NoKey }
		err := s.VisitRows(state.RunEnd{}, hasKey, func(row *runindex.Row, read func() (*state.Archived, error)) bool {
			if a, err := read(); err != nil || *row != runindex.RowOfRecord(a) {
				t.Errorf("got the row %+v for the record %+v, %v", row, a, err)
			}
			if hasKey(row.Tag) {
				withKey++
			}
			return true
		})
		if withKey != 7 || err != nil {
			t.Errorf("found %d runs with a key, %v; want 7", withKey, err)
		}
	})
}
