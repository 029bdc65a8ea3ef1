package main

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"slices"

	"github.com/limpet-dev/limpet/internal/host/files"
)

const (
	keyHashBytes   = 16
	keyRecordBytes = keyHashBytes + 8 // the hash of a key, and its line
	keyBlockBytes  = 512 * keyRecordBytes
)

// repeatFinder finds keys that occur twice in an import, with little memory. It divides the keys into groups by their
// hashes, writes full blocks of each group to a temporary file, and later searches one group at a time.
type repeatFinder struct {
	groups [256]struct {
		offsets []int64 // of the group's blocks in the file
		records []byte  // not yet in the file
	}
	file *os.File // nil until the first block is full
	size int64
}

// add records a key. Lines must be added in ascending order.
func (r *repeatFinder) add(name string, line int) (err error) {
	sum := sha256.Sum256([]byte(name))
	g := &r.groups[sum[keyHashBytes]]
	g.records = binary.BigEndian.AppendUint64(append(g.records, sum[:keyHashBytes]...), uint64(line))
	if len(g.records) < keyBlockBytes {
		return nil
	}
	if r.file == nil {
		if r.file, err = createUnnamedFile(); err != nil {
			return err
		}
	}
	if _, err := r.file.Write(g.records); err != nil {
		return fmt.Errorf("write a temporary file: %w", err)
	}
	g.offsets, g.records, r.size = append(g.offsets, r.size), g.records[:0], r.size+keyBlockBytes
	return nil
}

// first returns the first line that repeats a key, and the earlier line with that key. Both are 0 if all keys differ.
func (r *repeatFinder) first() (line, earlier int, err error) {
	lines := map[[keyHashBytes]byte]int{}
	for _, g := range r.groups[:] {
		records := make([]byte, len(g.offsets)*keyBlockBytes, len(g.offsets)*keyBlockBytes+len(g.records))
		for i, offset := range g.offsets {
			if _, err := r.file.ReadAt(records[i*keyBlockBytes:][:keyBlockBytes], offset); err != nil {
				return 0, 0, fmt.Errorf("read a temporary file: %w", err)
			}
		}
		clear(lines)
		for record := range slices.Chunk(append(records, g.records...), keyRecordBytes) {
			hash, at := [keyHashBytes]byte(record), int(binary.BigEndian.Uint64(record[keyHashBytes:]))
			if before, ok := lines[hash]; ok && (line == 0 || at < line) {
				line, earlier = at, before
			}
			lines[hash] = at
		}
	}
	return line, earlier, nil
}

func (r *repeatFinder) close() {
	if r.file != nil {
		closeUnnamedFile(r.file)
	}
}

// createUnnamedFile creates a temporary file of which nothing is left if the process is killed.
func createUnnamedFile() (*os.File, error) {
	f, err := os.CreateTemp(files.TempDir(), "limpet-import-")
	if err != nil {
		return nil, fmt.Errorf("create a temporary file: %w", err)
	}
	_ = os.Remove(f.Name())
	return f, nil
}

func closeUnnamedFile(f *os.File) {
	_ = f.Close()
	_ = os.Remove(f.Name()) // Windows can't remove an open file
}
