//go:build unix

package logstore

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	"go.uber.org/goleak"
)

// limitFileSize stops all files of the process from growing beyond size bytes, as on a full disk.
func limitFileSize(size uint64) error {
	signal.Ignore(syscall.SIGXFSZ)
	return syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: size, Max: size})
}

// firstStartVariable is the environment variable with the arguments of a first start in a process of its own: the
// maximum file size, and the directory.
const firstStartVariable = "LIMPET_TEST_FIRST_START"

// TestMain runs the tests. If firstStartVariable is set, it performs a first start on a full disk instead.
func TestMain(m *testing.M) {
	size, dir, ok := strings.Cut(os.Getenv(firstStartVariable), " ")
	if !ok {
		goleak.VerifyTestMain(m)
		return
	}
	n, err := strconv.ParseUint(size, 10, 64)
	if err == nil {
		err = limitFileSize(n)
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	_, err = Open(newConfig(dir, "node-1"))
	fmt.Printf("%v\nfull: %v\ndamaged: %v\n", err, errors.Is(err, syscall.EFBIG), errors.Is(err, ErrDamaged) || errors.Is(err, ErrDirectory))
	os.Exit(0)
}

// A first start that fails must not leave files that look damaged to the next start.
func TestFirstStartCanBeRepeatedAfterAFullDisk(t *testing.T) {
	for _, size := range []uint64{0, 3, 4096, 2 * 4096, 3 * 4096, 4 * 4096, 5 * 4096, 32 << 10, 1 << 20} {
		dir := t.TempDir()
		first := exec.CommandContext(t.Context(), os.Args[0])
		first.Env = append(os.Environ(), fmt.Sprintf("%s=%d %s", firstStartVariable, size, dir))
		said, err := first.CombinedOutput()
		if err != nil || !strings.HasSuffix(string(said), "full: true\ndamaged: false\n") {
			t.Errorf("with files of up to %d bytes, the first start printed %s, %v", size, said, err)
		}
		s, err := Open(newConfig(dir, "node-1"))
		if err != nil {
			t.Errorf("with files of up to %d bytes at the first start, the second returned %v", size, err)
			continue
		}
		if err := errors.Join(s.Logs.StoreLog(&raft.Log{Index: 1, Term: 1}), s.Close()); err != nil {
			t.Error(err)
		}
		left, err := filepath.Glob(filepath.Join(dir, "*.new"))
		hidden, err2 := filepath.Glob(filepath.Join(dir, ".*"))
		if err := errors.Join(err, err2); err != nil || len(left)+len(hidden) > 0 {
			t.Errorf("with files of up to %d bytes, temporary files are left: %v %v, %v", size, left, hidden, err)
		}
	}
}

// Earlier releases left an incomplete log file if the first start failed, and nodes may still have such files. A file
// that contained data must not be replaced.
func TestIncompleteFileOfAnEarlierReleaseIsReplaced(t *testing.T) {
	page := os.Getpagesize()
	for _, c := range []struct {
		name    string
		used    bool
		size    int
		zeros   bool
		damaged bool
	}{
		{name: "nothing was written", size: 0},
		{name: "one page", size: page},
		{name: "two pages", size: 2 * page},
		{name: "three pages", size: 3 * page},
		{name: "all pages", size: 4 * page},
		{name: "the power failed before the pages were written", size: 4 * page, zeros: true},
		{name: "two pages of a log that was used", used: true, size: 2 * page, damaged: true},
		{name: "half a page of a log that was used", used: true, size: page / 2, damaged: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, logFile)
			db, err := bbolt.Open(path, 0o600, nil)
			if err != nil {
				t.Fatal(err)
			}
			if c.used {
				err = db.Update(func(*bbolt.Tx) error { return nil })
			}
			if err := errors.Join(err, db.Close(), os.Truncate(path, int64(c.size))); err != nil {
				t.Fatal(err)
			}
			if c.zeros {
				if err := os.WriteFile(path, make([]byte, c.size), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			s, err := Open(newConfig(dir, "node-1"))
			if errors.Is(err, ErrDamaged) != c.damaged || (!c.damaged && err != nil) {
				t.Errorf("the next start returned %v", err)
			}
			if err == nil {
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// If its file can't grow, bbolt returns the cause only as text. The log store must restore the error number, so that
// callers can recognize a full disk.
func TestErrorOfAFullDiskContainsItsErrno(t *testing.T) {
	// The test needs its own process, because the limit would also apply to the log that `go test` keeps for its cache.
	const ownProcessVariable = "LIMPET_TEST_OWN_PROCESS"
	if os.Getenv(ownProcessVariable) == "" {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
		child.Env = append(os.Environ(), ownProcessVariable+"=1")
		if out, err := child.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
			t.Errorf("the test's process ended with %v, and printed:\n%s", err, out)
		}
		return
	}
	s, err := openChecked(filepath.Join(t.TempDir(), logFile), &bbolt.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	if err := limitFileSize(1 << 20); err != nil {
		t.Fatal(err)
	}
	if err := s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: make([]byte, 2<<20)}); !errors.Is(err, syscall.EFBIG) {
		t.Errorf("errors.Is does not find EFBIG in %v", err)
	}
}

// A node doesn't start while another process has the log file open, but it must not report the file as damaged.
func TestLogInUseIsNotReportedAsDamaged(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(newConfig(dir, "node-1"))
	if err == nil {
		err = s.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	reader, err := os.Open(filepath.Join(dir, logFile))
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Flock(int(reader.Fd()), syscall.LOCK_SH); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(newConfig(dir, "node-1")); !errors.Is(err, ErrDirectory) || errors.Is(err, ErrDamaged) {
		t.Errorf("while another process has the file open, Open returns %v", err)
	}
	if err := reader.Close(); err != nil {
		t.Fatal(err)
	}
	if s, err = Open(newConfig(dir, "node-1")); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}
