package valuestore

import (
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/fsm/state"
)

// A start reads no values. So after a damaged block has stopped the node, it would start again and look healthy until the next
// read of that block. A file in the store's directory prevents that. The node does start, because it may have the only copy.
const damageFile = "damaged"

// markDamaged records that a file is damaged. It ignores errors, because the node stops anyway.
func (s *Store) markDamaged() {
	if file, err := s.fs.Create(s.fs.PathJoin(s.dir, damageFile), vfs.WriteCategoryUnspecified); err == nil {
		_ = file.Close()
	}
}

func (s *Store) recallDamage() {
	if _, err := s.fs.Stat(s.fs.PathJoin(s.dir, damageFile)); err == nil {
		s.wasDamaged.Store(true)
		s.cfg.Log.Error("a damaged file of the stored state has stopped this node before, and will stop it again; start the node with an empty data directory if the other nodes are healthy, or else restore a backup")
	}
}

// WasDamaged reports whether a damaged file has stopped an earlier process, and is probably still in use.
func (s *Store) WasDamaged() bool { return s.wasDamaged.Load() }

// needsRepair reports whether the store has a damaged file or wrong values. Then a restore must not reuse its files.
func (s *Store) needsRepair() bool { return s.wasDamaged.Load() || s.hasWrongValues.Load() }

// forgetDamage is called when all values have been read without an error, or replaced by verified ones.
func (s *Store) forgetDamage() {
	s.hasWrongValues.Store(false)
	if s.wasDamaged.Swap(false) {
		s.removeDamageFile()
	}
}

func (s *Store) removeDamageFile() {
	if err := s.fs.RemoveAll(s.fs.PathJoin(s.dir, damageFile)); err != nil {
		s.cfg.Log.Warn("the stored state is intact again, but the next start will report damage", "error", err)
	}
}

// isVerified reports whether the values id need no checkpoint, or have a verified one.
func (x *fileIndex) isVerified(id state.ValuesID) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	c := x.newest(id)
	return id.IsZero() || (c != nil && time.Now().Before(c.verifiedUntil))
}

// takeVerified is like isVerified, for a checkpoint that becomes the live database. Afterwards, no checkpoint counts as
// verified, because each may share a file with that database.
func (x *fileIndex) takeVerified(id state.ValuesID) bool {
	isVerified := x.isVerified(id)
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, c := range x.checkpoints {
		c.verifiedUntil = time.Time{}
	}
	return isVerified
}

// canReuse reports whether an existing checkpoint with the values id is as good as a new one.
func (s *Store) canReuse(id state.ValuesID) bool { return !s.needsRepair() || s.files.isVerified(id) }
