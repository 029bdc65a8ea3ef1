package valuestore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file notices and remembers damage. repair.go removes it.
//
// Damage doesn't stop the store, because the node's log is still sound, and the cluster may need its vote. The live database
// keeps taking writes and serving its intact rows, since it may be the only copy. If it can't do even that, it is lost: the
// store drops all writes and refuses all reads until the repair. That loses nothing, because the log has these writes.

// damageFile records damage across restarts. A start reads no values, so the node would otherwise look healthy until the
// next read of the damaged block.
const damageFile = "damaged"

// Severity grades damage. A new finding replaces the current finding only if it is more severe.
type Severity int

const (
	// Intact means that no damage is known.
	Intact Severity = iota
	// Mended means that the live database is right again, but the next start would still use a damaged checkpoint.
	Mended
	// Suspected means that a checkpoint is damaged, or that an earlier process has found damage. The live database shares most
	// files with the checkpoints, so only [Store.Verify] can tell whether it is affected.
	Suspected
	// WrongValues means that intact files of the live database don't match the state's checksums. The cause is probably a bug,
	// which can hit all nodes, so snapshots and erasure continue.
	WrongValues
	// BrokenFile means that a file of the live database is damaged or missing. The store makes no checkpoints, because the
	// latest snapshot and the log may still be intact, and a new snapshot would replace them.
	BrokenFile
)

// finding is the worst damage that the store knows.
type finding struct {
	severity Severity
	cause    error
}

const (
	errDamagedBefore = clusterapi.SentinelError("damage was found before the latest start")
	errLiveLost      = clusterapi.SentinelError("the values are unavailable until they are repaired")
)

// Damage returns the severity of the known damage, and its description. It doesn't wait for the disk.
func (s *Store) Damage() (Severity, string) {
	if f := s.finding.Load(); f != nil {
		return f.severity, strings.ReplaceAll(f.cause.Error(), "\n", "; ")
	}
	return Intact, ""
}

// needsRepair reports whether the store has any damage. Then a restore must not reuse its files.
func (s *Store) needsRepair() bool { return s.finding.Load() != nil }

// noteDamage records a finding. pebble may hold its locks during the call.
func (s *Store) noteDamage(severity Severity, cause error) {
	s.findingMu.Lock()
	defer s.findingMu.Unlock()
	old := s.finding.Load()
	if s.stop.err() != nil || old != nil && old.severity >= severity {
		return
	}
	s.finding.Store(&finding{severity, explainDamage(cause)})
	s.cfg.Log.Error("the stored state of this node is damaged; the node doesn't serve damaged values, and tries to repair them", "error", explainDamage(cause))
	if old == nil {
		s.createDamageFile()
	}
	if s.cfg.Damaged != nil {
		s.cfg.Damaged()
	}
}

// noteWrongValues returns err, and records if it is about values of the live database that don't match their checksums.
func (s *Store) noteWrongValues(err error) error {
	if errors.Is(err, state.ErrWrongValues) {
		s.noteDamage(WrongValues, state.ErrWrongValues) // err can contain the name of a key, which the status must not show
	}
	return err
}

// isUnreadable reports whether the error of a read means that the data is gone. EIO is the error of a bad sector.
func isUnreadable(err error) bool { return isDamage(err) || errors.Is(err, syscall.EIO) }

// damageError marks an error as [logstore.ErrDamaged].
func (s *Store) damageError(cause error) error {
	return clusterapi.Mark(fmt.Errorf("the stored state in %q is damaged: %w", s.dir, explainDamage(cause)), logstore.ErrDamaged)
}

// refuseIfBroken returns an error if the damage is a [BrokenFile].
func (s *Store) refuseIfBroken() error {
	if f := s.finding.Load(); f != nil && f.severity == BrokenFile {
		return s.damageError(f.cause)
	}
	return nil
}

// loseLive discards the live database. Only the writer may call it.
func (s *Store) loseLive(cause error) {
	s.noteDamage(BrokenFile, cause)
	s.replaceLive(nil)
	s.isLiveLost = true
}

// createDamageFile ignores errors, because the next process then finds the damage by itself, only later.
func (s *Store) createDamageFile() {
	_ = s.fs.MkdirAll(s.dir, 0o700)
	if file, err := s.fs.Create(s.fs.PathJoin(s.dir, damageFile), vfs.WriteCategoryUnspecified); err == nil {
		_ = file.Close()
	}
}

func (s *Store) recallDamage() {
	if _, err := s.fs.Stat(s.fs.PathJoin(s.dir, damageFile)); err == nil {
		s.noteDamage(Suspected, errDamagedBefore)
	}
}

// markMended records that the live database is right, unless there is a newer finding than seen.
func (s *Store) markMended(seen *finding) {
	s.findingMu.Lock()
	defer s.findingMu.Unlock()
	if seen != nil {
		s.finding.CompareAndSwap(seen, &finding{Mended, seen.cause})
	}
}

// forgetDamage forgets a finding, unless its severity is higher than upTo. It reports whether the store is intact.
func (s *Store) forgetDamage(upTo Severity) bool {
	s.findingMu.Lock()
	defer s.findingMu.Unlock()
	if f := s.finding.Load(); f != nil && f.severity <= upTo {
		s.finding.Store(nil)
		s.removeDamageFile()
		s.cfg.Log.Info("the stored state is intact again")
	}
	return !s.needsRepair()
}

func (s *Store) removeDamageFile() {
	if err := s.fs.RemoveAll(s.fs.PathJoin(s.dir, damageFile)); err != nil {
		s.cfg.Log.Warn("the stored state is intact again, but the next start will report damage", "error", err)
	}
}

// FindMissingFiles records damage if the live database or the newest checkpoint lacks a file. pebble keeps reading a deleted
// table while it has the file open, so only the next snapshot, transfer or start would fail. FindMissingFiles reads no values.
func (s *Store) FindMissingFiles(ctx context.Context) {
	if s.live.Load() != nil {
		_ = s.useLive(ctx, func(db *database) error { // other errors are no proof of damage
			if err := db.checkFiles(); isDamage(err) {
				db.noteDamage(err)
			}
			return nil
		})
	}
	id := s.files.newestValues()
	if id.IsZero() {
		return
	}
	db, err := s.openCheckpoint(id, asProbe)
	if err == nil {
		db.release()
	} else if isDamage(err) {
		s.files.takeVerified(id)
		s.noteDamage(Suspected, fmt.Errorf("a file of the latest checkpoint is missing or damaged: %w", err))
	}
}

// checkFiles returns [fs.ErrNotExist] if the directory lacks the manifest or a table.
func (d *database) checkFiles() error {
	before, err := d.SSTables()
	if err != nil {
		return err
	}
	names, err := d.store.fs.List(d.dir)
	if err != nil {
		return err
	}
	after, err := d.SSTables()
	if err != nil {
		return err
	}
	// Compactions add and delete tables meanwhile, so only a table that was in use before and after the listing must be in it.
	wasUnlisted := map[pebble.TableNum]bool{}
	slices.Sort(names)
	for _, table := range slices.Concat(before...) {
		_, isListed := slices.BinarySearch(names, table.BackingSSTNum.String()+tableSuffix)
		wasUnlisted[table.FileNum] = !isListed
	}
	for _, table := range slices.Concat(after...) {
		if wasUnlisted[table.FileNum] {
			return fmt.Errorf("the table %q: %w", d.store.fs.PathJoin(d.dir, table.BackingSSTNum.String()+tableSuffix), fs.ErrNotExist)
		}
	}
	if !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, manifestPrefix) }) {
		return fmt.Errorf("the manifest in %q: %w", d.dir, fs.ErrNotExist)
	}
	return nil
}

// newestValues returns the values of the newest checkpoint, or the zero ID.
func (x *fileIndex) newestValues() state.ValuesID {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.checkpoints) == 0 {
		return state.ValuesID{}
	}
	return x.checkpoints[len(x.checkpoints)-1].id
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
