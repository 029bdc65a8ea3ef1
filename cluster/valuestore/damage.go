package valuestore

import "github.com/cockroachdb/pebble/v2/vfs"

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
		s.cfg.Log.Error("a damaged file of the stored state has stopped this node before, and will stop it again; start the node with an empty data directory if the other nodes are healthy")
	}
}

// forgetDamage is called when all values have been read without an error.
func (s *Store) forgetDamage() error {
	if !s.wasDamaged.Swap(false) {
		return nil
	}
	return s.fs.RemoveAll(s.fs.PathJoin(s.dir, damageFile))
}
