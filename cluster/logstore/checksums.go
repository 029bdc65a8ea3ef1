package logstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// checkedStore adds checksums to a boltStore. It returns either the data that was written or [ErrDamaged]. bbolt
// doesn't check its data, and a single wrong bit could change a command, or make a node vote twice. Earlier releases
// can read the file, and this type can read theirs.
type checkedStore struct{ store *boltStore }

// openChecked checks all pages of the file and opens it.
func openChecked(path string, options *bbolt.Options) (s checkedStore, err error) {
	if err := boltfile.Check(path); err != nil {
		return s, explainError(path, err)
	}
	err = explainError(path, boltfile.Guard(func() (err error) {
		s.store, err = openBolt(path, options)
		return err
	}))
	return s, err
}

// explainError returns the error of an operation on the file. It tells the operator what to do if the file is damaged,
// and restores the errno that the database has turned into text.
func explainError(path string, err error) error {
	if err = boltfile.Explain(path, err); boltfile.Damaged(err) {
		return MarkDamaged(err)
	}
	return err
}

func (s checkedStore) explainError(err error) error { return explainError(s.store.path, err) }

const checksumSize = 4

// entryChecksum returns the checksum of an entry. It covers all fields that affect Raft.
func entryChecksum(l *raft.Log) []byte {
	head := binary.BigEndian.AppendUint64(nil, l.Index)
	head = append(binary.BigEndian.AppendUint64(head, l.Term), byte(l.Type))
	table := crc32.MakeTable(crc32.Castagnoli)
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(head, table), table, l.Data))
}

// StoreLog implements raft.LogStore.
func (s checkedStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. It stores the checksum in Extensions, which Raft reserves for such purposes. It
// modifies copies, because Raft reads the entries at the same time.
func (s checkedStore) StoreLogs(logs []*raft.Log) error {
	copies, list := make([]raft.Log, len(logs)), make([]*raft.Log, len(logs))
	for i, l := range logs {
		copies[i] = *l
		copies[i].Extensions = entryChecksum(l)
		list[i] = &copies[i]
	}
	return s.explainError(boltfile.Guard(func() error { return s.store.StoreLogs(list) }))
}

// GetLog implements raft.LogStore.
func (s checkedStore) GetLog(index uint64, l *raft.Log) error {
	*l = raft.Log{} // the decoder leaves missing fields unchanged
	err := boltfile.Guard(func() error { return s.store.GetLog(index, l) })
	if errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	if err = boltfile.Explain(s.store.path, err); files.HasErrno(err) || errors.Is(err, errNotOpen) {
		return fmt.Errorf("read entry %d of the log: %w", index, err)
	}
	sum := l.Extensions
	l.Extensions = nil
	// Entries of earlier releases have no checksum.
	hasWrongChecksum := err == nil && len(sum) != 0 && string(sum) != string(entryChecksum(l))
	if err != nil || l.Index != index || hasWrongChecksum {
		return MarkDamaged(fmt.Errorf("entry %d of the log cannot be read: %w", index, cmp.Or(err, errWrongChecksum)))
	}
	return nil
}

var errWrongChecksum = errors.New("its checksum is wrong")

// FirstIndex implements raft.LogStore.
func (s checkedStore) FirstIndex() (uint64, error) {
	stored, err := s.indexes()
	return stored.first, err
}

// LastIndex implements raft.LogStore.
func (s checkedStore) LastIndex() (uint64, error) {
	stored, err := s.indexes()
	return stored.last, err
}

func (s checkedStore) indexes() (stored indexRange, err error) {
	err = s.explainError(boltfile.Guard(func() (err error) {
		stored, err = s.store.indexes()
		return err
	}))
	return stored, err
}

// DeleteRange implements raft.LogStore.
func (s checkedStore) DeleteRange(first, last uint64) error {
	return s.explainError(boltfile.Guard(func() error { return s.store.DeleteRange(first, last) }))
}

// Set implements raft.StableStore.
func (s checkedStore) Set(key, value []byte) error {
	return s.explainError(boltfile.Guard(func() error { return s.store.Set(key, value) }))
}

// Get implements raft.StableStore.
func (s checkedStore) Get(key []byte) (value []byte, err error) {
	err = s.explainError(boltfile.Guard(func() (err error) {
		value, err = s.store.Get(key)
		return err
	}))
	return value, err
}

// SetUint64 implements raft.StableStore. It appends a checksum, which earlier releases ignore.
func (s checkedStore) SetUint64(key []byte, value uint64) error {
	b := binary.BigEndian.AppendUint64(nil, value)
	return s.Set(key, binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)))
}

// GetUint64 implements raft.StableStore.
func (s checkedStore) GetUint64(key []byte) (uint64, error) {
	const size = 8
	b, err := s.Get(key)
	switch {
	case err != nil:
		return 0, err
	case len(b) != size && (len(b) != size+checksumSize || binary.BigEndian.Uint32(b[size:]) != crc32.ChecksumIEEE(b[:size])):
		return 0, MarkDamaged(fmt.Errorf("%s cannot be read: %w", key, errWrongChecksum))
	}
	return binary.BigEndian.Uint64(b), nil
}

// Close closes the file.
func (s checkedStore) Close() error { return s.store.Close() }
