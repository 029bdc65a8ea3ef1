package agent

import (
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/host/files"
)

func openTestDir(t *testing.T, dir, identity string) *dataDir {
	t.Helper()
	p, err := openDataDir(dir, identity)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestIdentitySurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	p := openTestDir(t, dir, "")
	identity, generation := p.identity, p.generation
	if err := p.recordStart("life-1"); err != nil {
		t.Fatal(err)
	}
	if err := p.recordWorker("w1"); err != nil {
		t.Fatal(err)
	}
	if err := p.close(); err != nil {
		t.Fatal(err)
	}
	p = openTestDir(t, dir, "")
	if p.identity != identity || p.generation != generation || identity == "" || identity == generation {
		t.Errorf("the identity and generation were %s/%s and are now %s/%s, want the same", identity, generation, p.identity, p.generation)
	}
	if l := p.copyOfLastStart(); l.Incarnation != "life-1" || len(l.Workers) != 1 || l.Workers[0] != "w1" {
		t.Errorf("the record of the latest start is %+v, want incarnation life-1 with worker w1", l)
	}
	if err := p.close(); err != nil {
		t.Fatal(err)
	}
	// Without the file that contains the generation, the directory was probably emptied, and the state of the worker is
	// lost. The worker then keeps its configured identity, but gets a new generation.
	if err := os.Remove(filepath.Join(dir, "generation")); err != nil {
		t.Fatal(err)
	}
	p = openTestDir(t, dir, "gpu-1")
	defer func() { _ = p.close() }()
	if p.identity != "gpu-1" || p.generation == generation {
		t.Errorf("with an empty directory, the identity and generation are %s/%s, want identity gpu-1 and a new generation", p.identity, p.generation)
	}
}

func TestOneAgentAtATimeHasADirectory(t *testing.T) {
	dir := t.TempDir()
	p := openTestDir(t, dir, "")
	defer func() { _ = p.close() }()
	for _, more := range []string{"", "127.0.0.1:9"} { // the second error must also name the endpoint, because the first agent has recorded it by then
		if _, err := openDataDir(dir, ""); err == nil || !strings.Contains(err.Error(), "process "+strconv.Itoa(os.Getpid())) || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), more) {
			t.Errorf("a second agent got the error %v, want an error that the directory is in use", err)
		}
		if err := p.recordHolder("127.0.0.1:9"); err != nil {
			t.Fatal(err)
		}
	}
}

func TestIncompleteStartRecordIsIgnored(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "life"), []byte(`{"incarn`), 0o600); err != nil {
		t.Fatal(err)
	}
	p := openTestDir(t, dir, "")
	defer func() { _ = p.close() }()
	if l := p.copyOfLastStart(); l.Incarnation != "" {
		t.Errorf("got %+v, want an empty record", l)
	}
}

// After a crash, files may be empty, and incomplete temporary files may exist. Other users must not be able to read the
// files, because they identify the worker.
func TestDataDirAfterCrash(t *testing.T) {
	dir, long := t.TempDir(), strings.Repeat("9", 1000)
	for name, text := range map[string]string{"lock": long, "identity": "\n", "generation.new": long, "life.new": long, "workers.new": long} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p := openTestDir(t, dir, "")
	defer func() { _ = p.close() }()
	if _, _, err := p.assignWorkerNumber("gpu", nil, nil); err != nil {
		t.Fatal(err)
	}
	if err := p.recordStart("life-1"); err != nil {
		t.Fatal(err)
	}
	var last startRecord
	var seats workerNumbers
	for name, into := range map[string]any{"life": &last, "workers": &seats} {
		if raw, err := os.ReadFile(p.filePath(name)); err != nil || json.Unmarshal(raw, into) != nil {
			t.Errorf("%s contains %.99q, %v; want valid JSON", name, raw, err)
		}
	}
	if last.Incarnation != "life-1" || len(seats.Seats) != 1 {
		t.Errorf("the files contain %+v and %+v, want incarnation life-1 and one worker", last, seats)
	}
	for name, want := range map[string]string{"lock": strconv.Itoa(os.Getpid()), "identity": p.identity, "generation": p.generation} {
		if raw, err := os.ReadFile(p.filePath(name)); err != nil || string(raw) != want+"\n" || want == "" {
			t.Errorf("%s contains %.99q, %v, want %q", name, raw, err, want)
		}
	}
}

// The directory contains the incarnation, the ID of the program's latest start. With it, other users could send calls
// in the name of the worker.
func TestDataDirIsPrivate(t *testing.T) {
	p := openTestDir(t, filepath.Join(t.TempDir(), "new"), "")
	defer func() { _ = p.close() }()
	if err := p.recordStart("life-1"); err != nil {
		t.Fatal(err)
	}
	err := filepath.WalkDir(p.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if info, err := d.Info(); err != nil || info.Mode().Perm()&files.OtherUsers != 0 {
			t.Errorf("%s has the mode %v, %v; want no access for other users", path, info.Mode(), err)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
