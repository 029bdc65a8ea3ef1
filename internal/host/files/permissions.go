package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// OtherUsers contains the permissions of all users except the owner.
const OtherUsers fs.FileMode = 0o077

// strangerPermissions contains the permissions of users who are neither the owner nor in the group.
const strangerPermissions fs.FileMode = 0o007

// ErrShared means that other users can access the directory itself, and that this process can't
// change this.
var ErrShared = errors.New("other users can access the directory")

// Subdirectory is the name of the directory that [PrivateHome] selects in a shared directory.
const Subdirectory = "limpet"

// PrivateHome returns the directory for the private data of a program whose user has configured dir. The result is dir,
// or a subdirectory if other users can access dir and this process can't change this. This applies to most volumes in
// Kubernetes and to tmpfs mounts in containers, because they belong to root.
//
// If dir or the subdirectory already contains data of the program, PrivateHome keeps using it. The parameter mark is
// the name of a file that all data directories of the program contain. PrivateHome creates nothing.
func PrivateHome(dir, mark string) string {
	private := filepath.Join(dir, Subdirectory)
	for _, used := range []string{dir, private} {
		if _, err := os.Lstat(filepath.Join(used, mark)); err == nil {
			return used
		}
	}
	info, err := os.Stat(dir)
	if err != nil || !info.IsDir() {
		return dir
	}
	// Only the owner can set the mode, even to the same value. So this checks whether the process is the owner. User
	// IDs don't show this on network file systems, or for root without CAP_FOWNER.
	if info.Mode()&fs.ModeSticky == 0 && (info.Mode().Perm()&strangerPermissions == 0 || os.Chmod(dir, info.Mode()) == nil) {
		return dir
	}
	return private
}

// RestrictDir creates a directory that only its owner can use. In an existing directory, it removes the permissions of
// other users from the entries that match names, and from everything below these entries. It does not change other
// entries, because they may belong to other programs. If there are none, it also restricts the directory itself.
// RestrictDir returns the paths whose permissions it has changed. The error wraps [ErrShared] if it can't restrict the
// directory, or if all users can write to a directory that it must leave as it is.
func RestrictDir(dir string, names ...string) (open []string, err error) {
	if err := CheckOwner(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return nil, fmt.Errorf("check directory: %w", err)
	}
	isShared := len(names) > 0 && hasOtherEntries(dir, names)
	if info.Mode()&fs.ModeSticky != 0 || (isShared && info.Mode().Perm()&0o002 != 0 && runtime.GOOS != "windows") {
		return nil, sharedError{fmt.Errorf("%s is shared by all users; use a separate directory, for example %s", dir, filepath.Join(dir, Subdirectory))}
	}
	if isShared {
		return RestrictContents(dir, names...)
	}
	if open, err = restrictPath(nil, dir, info); err != nil {
		return open, sharedError{addAdvice(dir, err)}
	}
	inside, err := RestrictContents(dir, names...)
	return append(open, inside...), err
}

// hasOtherEntries reports whether a directory has entries that match none of the names, apart from the files that a crash or the
// file system leaves.
func hasOtherEntries(dir string, names []string) bool {
	entries, _ := os.ReadDir(dir) // the caller's next step reports a directory that it can't use
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		matches := func(pattern string) bool {
			ok, _ := filepath.Match(pattern, e.Name())
			return ok
		}
		return e.Name() != "lost+found" && !matches(".*"+TemporarySuffix) && !slices.ContainsFunc(names, matches)
	})
}

// Restrict removes the permissions of other users from one directory or file, but not from its contents. It ignores links, and
// paths that don't exist.
func Restrict(path string) error {
	info, err := os.Lstat(path)
	if err == nil && (info.IsDir() || info.Mode().IsRegular()) {
		_, err = restrictPath(nil, path, info)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return addAdvice(path, err)
	}
	return nil
}

// sharedError is an [ErrShared] with its own text.
type sharedError struct{ error }

func (sharedError) Is(target error) bool { return target == ErrShared }
func (e sharedError) Unwrap() error      { return e.error }

// addAdvice adds to err how the user can solve the problem.
func addAdvice(dir string, err error) error {
	return fmt.Errorf("%w; run `sudo chown -R %d %s && sudo chmod -R go= %[3]s`, or use a new directory", err, os.Geteuid(), dir)
}

// RestrictContents is like [RestrictDir], but does not change the permissions of the directory itself.
func RestrictContents(dir string, names ...string) (open []string, err error) {
	for _, name := range names {
		found, globErr := filepath.Glob(filepath.Join(escapePattern(dir), name))
		err = errors.Join(err, globErr)
		for _, path := range found {
			if err == nil {
				open, err = restrictTree(open, path)
			}
		}
	}
	if err != nil {
		return open, addAdvice(dir, err)
	}
	return open, nil
}

// IsExposed reports whether other users can read a file that should be private. A file of another
// user that this process can read only through its group is not exposed, for example a secret that
// Kubernetes mounts with fsGroup.
func IsExposed(file string) bool {
	info, err := os.Stat(file)
	if err != nil {
		return false
	}
	mode, user := info.Mode().Perm(), os.Geteuid()
	needsNoGroup := user == ownerOf(info) || user == 0
	isSharedNeedlessly := mode&OtherUsers != 0 && needsNoGroup
	return mode&strangerPermissions != 0 || isSharedNeedlessly
}

// escapePattern returns a pattern that matches only the path.
func escapePattern(path string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace(path)
}

// restrictTree changes the permissions of a path and of everything below it. It doesn't follow links,
// because their targets may belong to others.
func restrictTree(openPaths []string, path string) ([]string, error) {
	err := filepath.WalkDir(path, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !d.IsDir() && !d.Type().IsRegular() {
			return nil
		}
		info, err := d.Info()
		if err == nil {
			openPaths, err = restrictPath(openPaths, path, info)
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a file can be removed during the walk
		return openPaths, fmt.Errorf("check the permissions of the files: %w", err)
	}
	return openPaths, nil
}

// restrictPath removes the permissions of other users from a path, and adds the path to openPaths if that was
// necessary.
func restrictPath(openPaths []string, path string, info fs.FileInfo) ([]string, error) {
	mode := info.Mode().Perm()
	if mode&OtherUsers == 0 {
		return openPaths, nil
	}
	err := os.Chmod(path, mode&^OtherUsers)
	if err != nil && mode&strangerPermissions == 0 {
		// The path belongs to another user, and this process has access through its group, as in
		// Kubernetes volumes with fsGroup.
		return openPaths, nil
	}
	if err != nil {
		return openPaths, fmt.Errorf("other users can read %s (mode %04o), and this process cannot change its mode: %w", path, mode, err)
	}
	return append(openPaths, path), nil
}

// CheckOwner returns an error if another user may have created the directory for this process to find.
// This is possible if the directory, or one of its parents, belongs to another user and is in a
// directory in which all users can create files, such as /tmp. The other user could make this
// process use known keys, or write through links to other files. A link is checked itself, not its
// target.
func CheckOwner(dir string) error {
	path, err := filepath.Abs(dir)
	if err != nil {
		return fmt.Errorf("check directory: %w", err)
	}
	for parent := filepath.Dir(path); parent != path; path, parent = parent, filepath.Dir(parent) {
		info, err := os.Lstat(path)
		if err != nil {
			continue // does not exist yet
		}
		above, err := os.Stat(parent)
		if err != nil {
			return fmt.Errorf("check directory: %w", err)
		}
		if isOtherUser(ownerOf(info), os.Geteuid()) && above.Mode().Perm()&0o002 != 0 {
			return fmt.Errorf("%s belongs to another user, and all users can create directories in %s; use another directory, create it yourself, or run this command as its owner", path, parent)
		}
	}
	return nil
}

// isOtherUser reports whether the owner is neither root nor the user of this process.
func isOtherUser(owner, self int) bool { return owner != self && owner != 0 }
