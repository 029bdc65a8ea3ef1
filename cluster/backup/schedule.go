package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Schedule writes a backup whenever the newest one in a store is too old and this node is the leader. It deletes old
// backups. A node that loses the leadership finishes its backup, which is still consistent, so that frequent elections
// can't prevent all backups.
type Schedule struct {
	// To is the store, Every the interval between backups, and Keep the number of backups to keep.
	To    Store
	Every time.Duration
	Keep  int

	// Leads reports whether this node is the leader. ClusterID returns the id of the cluster, or "" if it is unknown.
	// Backups of other clusters are ignored.
	Leads     func() bool
	ClusterID func() string
	// Save writes the content of a backup.
	Save func(ctx context.Context, w io.Writer) (clusterapi.Snapshot, error)
	// Saved receives the time of the newest backup, even if another node or an earlier process made it.
	Saved func(at time.Time)
	// Checked receives the result of each check for a due backup, including the backup itself.
	Checked func(err error)
	Log     hclog.Logger

	cleanedAt time.Time // when removeIncomplete last ran
}

const (
	// maxCheckInterval is the maximum time between two checks for the newest backup. The next check also repeats a
	// failed attempt.
	maxCheckInterval = time.Minute
	// maxClockSkew is how far the clock of another node may be ahead. Backups with a later time are ignored when the
	// next backup is planned.
	maxClockSkew = time.Minute
	// maxBackupPause is the time without new data after which an incomplete backup is removed.
	maxBackupPause = time.Hour
)

// Run writes backups until ctx ends.
func (s *Schedule) Run(ctx context.Context) {
	for range awake.Ticks(ctx, min(s.Every, maxCheckInterval)) {
		err := s.backUpIfDue(ctx)
		if ctx.Err() != nil {
			return
		}
		s.Checked(err)
		switch id := s.ClusterID(); {
		case err != nil:
			s.Log.Error("backup failed, retrying", "error", err)
		case id != "" && s.Leads() && time.Since(s.cleanedAt) >= maxBackupPause:
			// The backup of a killed leader is still too new when the next leader begins its own.
			s.removeIncomplete(ctx, clusterPrefix(id))
		}
	}
}

// removeIncomplete removes the incomplete backups that no node writes any more. A failure doesn't prevent backups.
func (s *Schedule) removeIncomplete(ctx context.Context, prefix string) {
	s.cleanedAt = time.Now()
	if err := s.To.Clean(ctx, prefix, maxBackupPause); err != nil && ctx.Err() == nil {
		s.Log.Warn("failed to remove incomplete backups", "error", err)
	}
}

// backUpIfDue writes a backup if the newest one is too old.
func (s *Schedule) backUpIfDue(ctx context.Context) error {
	id := s.ClusterID()
	if id == "" {
		return nil
	}
	prefix := clusterPrefix(id)
	have, err := s.listBackups(ctx, prefix)
	if err != nil {
		return err
	}
	if len(have) > 0 {
		newest := have[len(have)-1]
		s.Saved(newest)
		if time.Since(newest) < s.Every {
			return nil
		}
	}
	if !s.Leads() {
		return nil
	}
	s.removeIncomplete(ctx, prefix)
	now := time.Now().UTC().Truncate(time.Second)
	name := prefix + now.Format(timeLayout) + Suffix
	info, err := s.To.Create(ctx, name, func(w io.Writer) (clusterapi.Snapshot, error) { return s.Save(ctx, w) })
	if err != nil {
		return err
	}
	s.Saved(now)
	s.Log.Info("saved a backup", "in", s.To.String(), "name", name, "seq", info.Seq, "bytes", info.Bytes)
	have = append(have, now)
	var errs error
	for _, old := range have[:max(0, len(have)-s.Keep)] {
		errs = errors.Join(errs, s.To.Remove(ctx, prefix+old.Format(timeLayout)+Suffix))
	}
	if errs != nil {
		return fmt.Errorf("the backup was saved, but old backups could not be removed: %w", errs)
	}
	return nil
}

// listBackups returns the times of a cluster's automatic backups, oldest first.
func (s *Schedule) listBackups(ctx context.Context, prefix string) (made []time.Time, err error) {
	names, err := s.To.Names(ctx, prefix)
	for _, name := range names {
		if begins, at, ok := parseName(name); ok && begins == prefix && time.Until(at) <= maxClockSkew {
			made = append(made, at)
		}
	}
	slices.SortFunc(made, time.Time.Compare)
	return made, err
}
