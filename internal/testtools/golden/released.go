package golden

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// ReleasedFile is the name of the file that lists the released levels, beside their folders. Each line has the name of
// a folder and its [Checksum].
const ReleasedFile = "released.txt"

// Released returns the checksums in the [ReleasedFile] of dir, by the name of the folder. If dir has no such file, no
// level is released.
func Released(dir string) (map[string]string, error) {
	text, err := os.ReadFile(filepath.Join(dir, ReleasedFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	sums := map[string]string{}
	for line := range strings.Lines(string(text)) {
		folder, sum, _ := strings.Cut(strings.TrimSpace(line), " ")
		sums[folder] = sum
	}
	return sums, nil
}

// Checksum returns a checksum of the names and the bytes of all files below dir.
func Checksum(dir string) (string, error) {
	files, sum := os.DirFS(dir), sha256.New()
	err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(files, name)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(sum, "%x %s\n", sha256.Sum256(content), name)
		return err
	})
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}
