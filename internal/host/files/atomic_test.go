package files_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/host/files"
)

func TestFailedWriteKeepsTheEarlierFile(t *testing.T) {
	half := func(path string) error {
		return files.WriteAtomicallyFunc(path, func(f *os.File) error {
			_, err := f.WriteString("half")
			return errors.Join(err, syscall.ENOSPC)
		})
	}
	for _, c := range []struct {
		name    string
		earlier string // content; empty if the file does not exist
		write   func(path string) error
		want    error
	}{
		{"first file on a full disk", "", half, syscall.ENOSPC},
		{"replaced on a full disk", "earlier", half, syscall.ENOSPC},
		{"no directory", "", func(path string) error {
			return files.WriteAtomically(filepath.Join(path, "token"), []byte("text"))
		}, os.ErrNotExist},
		{"path is a directory", "", func(path string) error {
			if err := os.MkdirAll(filepath.Join(path, "sub"), 0o700); err != nil {
				t.Fatal(err)
			}
			defer func() { _ = os.RemoveAll(path) }()
			return files.WriteAtomically(path, []byte("text"))
		}, os.ErrExist},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "token")
			if c.earlier != "" {
				if err := files.WriteAtomically(path, []byte(c.earlier)); err != nil {
					t.Fatal(err)
				}
			}
			if err := c.write(path); !errors.Is(err, c.want) {
				t.Errorf("got error %v, want %v", err, c.want)
			}
			got, err := os.ReadFile(path)
			if string(got) != c.earlier || (err != nil) != (c.earlier == "") {
				t.Errorf("got content %q, error %v; want %q", got, err, c.earlier)
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) > 1 || (len(left) == 1 && left[0].Name() != "token") {
				t.Errorf("got files %v, error %v; want only token", left, err)
			}
		})
	}
}

func TestWrittenFileIsReadableByItsOwnerOnly(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(path, []byte("a longer earlier text"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := files.WriteAtomically(path, []byte("new")); err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(path)
	info, err2 := os.Stat(path)
	if err := errors.Join(err, err2); err != nil || string(got) != "new" || info.Mode().Perm() != 0o600 {
		t.Errorf("got content %q, mode %v, error %v; want new and mode 0600", got, info.Mode(), err)
	}
}
