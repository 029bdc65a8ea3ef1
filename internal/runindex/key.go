package runindex

import (
	"hash/crc32"

	"github.com/limpet-dev/limpet/fsm/state"
)

// KeyHash is a short hash of a sticky key. Different keys can have the same hash, so only the record of a run proves its key.
type KeyHash uint32

const (
	// UnknownKey means that the run can have any key. Rows from release 0.1.0 have this value.
	UnknownKey KeyHash = iota
	// NoKey means that the run has no sticky key.
	NoKey
	firstKeyHash
)

// HashKey returns the hash of a key. Files depend on the result, so it must never change.
func HashKey(id state.KeyID) KeyHash {
	return max(firstKeyHash, KeyHash(crc32.ChecksumIEEE([]byte(id))))
}

// KeyTag contains the fields of a row by which searches find the runs and the log lines of a sticky key.
type KeyTag struct {
	Hash KeyHash
	// LastLine is the number of the run's latest log line. It is 0 unless the run has a known key and log lines.
	LastLine state.Seq
}

// TagFilter reports whether a search may want a run with this tag. It must be quick, and must not block.
type TagFilter func(KeyTag) bool

// TagOf returns the tag of a record.
func TagOf(a *state.Archived) KeyTag {
	if a.Run.Sticky == nil {
		return KeyTag{Hash: NoKey}
	}
	tag := KeyTag{Hash: HashKey(a.Run.Sticky.ID)}
	for _, l := range a.Logs {
		tag.LastLine = max(tag.LastLine, l.Seq)
	}
	return tag
}

// RowOfRecord is like [RowOf], but also sets the tag.
func RowOfRecord(a *state.Archived) Row {
	row := RowOf(a.Run, a.Tasks)
	row.Tag = TagOf(a)
	return row
}
