// Package golden stores recorded logs of the state machine in files. Each release must reach the
// same states as earlier releases when it applies their logs.
package golden

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// HashEvery is the number of entries between two hashes in a log.
const HashEvery = 16

// Log is a log with hashes of the states that it produces.
type Log struct {
	// Entries contains the encoded entries in their order.
	Entries [][]byte
	// Hashes contains the hash of the state after each [HashEvery] entries, and after the last
	// entry.
	Hashes []uint64
	// Snapshot is a snapshot of the state after the last entry.
	Snapshot []byte
}

// Hash returns the hash of the state after entry i, where 0 is the first entry. It returns false if the log does not
// contain this hash.
func (l *Log) Hash(i int) (hash uint64, ok bool) {
	if i == len(l.Entries)-1 {
		return l.Hashes[len(l.Hashes)-1], true
	}
	if (i+1)%HashEvery != 0 {
		return 0, false
	}
	return l.Hashes[(i+1)/HashEvery-1], true
}

// Write stores the log in a directory. It creates the directory if necessary.
func (l *Log) Write(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // the directory is part of the source code
		return err
	}
	var entries []byte
	for _, e := range l.Entries {
		entries = append(binary.AppendUvarint(entries, uint64(len(e))), e...)
	}
	var hashes strings.Builder
	for _, h := range l.Hashes {
		fmt.Fprintf(&hashes, "%016x\n", h)
	}
	return errors.Join(
		writeCompressed(filepath.Join(dir, "log.gz"), entries), writeCompressed(filepath.Join(dir, "snapshot.gz"), l.Snapshot),
		os.WriteFile(filepath.Join(dir, "hashes"), []byte(hashes.String()), 0o644)) //nolint:gosec // the file is part of the source code
}

func writeCompressed(name string, content []byte) error {
	var b bytes.Buffer
	w, err := gzip.NewWriterLevel(&b, gzip.BestCompression)
	if err != nil {
		return err
	}
	if _, err := w.Write(content); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return os.WriteFile(name, b.Bytes(), 0o644) //nolint:gosec // the file is part of the source code
}

// Read reads the log in a directory.
func Read(dir string) (*Log, error) {
	l := &Log{}
	entries, err := readCompressed(filepath.Join(dir, "log.gz"))
	if err != nil {
		return nil, err
	}
	for len(entries) > 0 {
		n, size := binary.Uvarint(entries)
		if size <= 0 || n > uint64(len(entries)-size) {
			return nil, fmt.Errorf("%s: the log is cut short after %d entries", dir, len(l.Entries))
		}
		l.Entries = append(l.Entries, entries[size:size+int(n)])
		entries = entries[size+int(n):]
	}
	if l.Snapshot, err = readCompressed(filepath.Join(dir, "snapshot.gz")); err != nil {
		return nil, err
	}
	hashes, err := os.ReadFile(filepath.Join(dir, "hashes"))
	if err != nil {
		return nil, err
	}
	for word := range strings.FieldsSeq(string(hashes)) {
		var h uint64
		if _, err := fmt.Sscanf(word, "%x", &h); err != nil {
			return nil, fmt.Errorf("%s: hash %q: %w", dir, word, err)
		}
		l.Hashes = append(l.Hashes, h)
	}
	if want := (len(l.Entries) + HashEvery - 1) / HashEvery; len(l.Hashes) != want || want == 0 {
		return nil, fmt.Errorf("%s: %d hashes for %d entries, expected %d", dir, len(l.Hashes), len(l.Entries), want)
	}
	return l, nil
}

func readCompressed(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	r, err := gzip.NewReader(f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	content, err := io.ReadAll(r)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return content, nil
}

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
