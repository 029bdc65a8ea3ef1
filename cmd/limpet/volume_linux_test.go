package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// In a container, the data directory is often a volume that belongs to root. The user of the container can write to it,
// but can't change its mode. Each row describes the root directory of such a volume.
func TestANodeStartsInAVolume(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can make a volume of another user")
	}
	for _, c := range []struct {
		name         string
		mode         fs.FileMode
		owner, group int
		used         bool // a node of an earlier release has its data directly in the volume
		data         string
	}{
		{"Kubernetes with fsGroup", 0o775 | fs.ModeSetgid, 0, unprivilegedUser, false, "limpet"},
		{"Kubernetes with fsGroup, in use", 0o775 | fs.ModeSetgid, 0, unprivilegedUser, true, "."},
		{"emptyDir with fsGroup", 0o777 | fs.ModeSetgid, 0, unprivilegedUser, false, "limpet"},
		{"a directory of the machine for all users", 0o777, 0, 0, false, "limpet"},
		{"a directory of the machine for all users, in use", 0o777, 0, 0, true, "."},
		{"tmpfs of Docker", 0o777 | fs.ModeSticky, 0, 0, false, "limpet"},
		{"tmpfs of Docker, in use", 0o777 | fs.ModeSticky, 0, 0, true, "."},
		{"a volume for the group only", 0o770 | fs.ModeSetgid, 0, unprivilegedUser, false, "."},
		{"a named volume of Docker", 0o700, unprivilegedUser, unprivilegedUser, false, "."},
		{"a directory of the user with an open mode", 0o755, unprivilegedUser, unprivilegedUser, false, "."},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1", user: unprivilegedUser}
			b.sharedProgram()
			if err := errors.Join(os.Mkdir(b.dir, 0o700), os.Chown(b.dir, unprivilegedUser, unprivilegedUser)); err != nil {
				t.Fatal(err)
			}
			if c.used {
				b.run(nil)
			}
			if err := errors.Join(os.Chown(b.dir, c.owner, c.group), os.Chmod(b.dir, c.mode)); err != nil { // chown can reset bits of the mode
				t.Fatal(err)
			}
			for range 2 { // also after a restart
				if err := os.Remove(filepath.Join(b.dir, c.data, "admin.token")); err != nil && !errors.Is(err, fs.ErrNotExist) {
					t.Fatal(err)
				}
				b.run(nil) // run waits for a new token in the configured directory
			}
			if _, err := os.Stat(filepath.Join(b.dir, c.data, "raft.db")); err != nil {
				t.Error(err)
			}
			private := filepath.Join(b.dir, c.data)
			if err := filepath.WalkDir(private, func(path string, d fs.DirEntry, err error) error {
				if err != nil || (path == private && c.data == ".") {
					return err
				}
				if info, err := d.Info(); err != nil || (d.Type()&fs.ModeSymlink == 0 && info.Mode().Perm()&0o077 != 0) {
					t.Errorf("other users can read %s: %v, %v", path, info.Mode(), err)
				}
				return nil
			}); err != nil {
				t.Error(err)
			}
		})
	}
}
