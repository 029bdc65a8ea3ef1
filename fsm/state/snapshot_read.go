package state

import (
	"errors"
	"fmt"
	"io"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/state/frame"
)

// ErrNewer means that a newer build has written the data.
var ErrNewer = errors.New("upgrade this node")

// ReadSnapshot reads a state from a snapshot. It returns an error if the snapshot is damaged or incomplete, or if it
// has a newer format.
func ReadSnapshot(r io.Reader) (*State, error) { return ReadSnapshotAfter(r, Stamp{}, 0) }

// ReadSnapshotAfter is like [ReadSnapshot], for a running cluster that replaces its current state with a snapshot.
// after is the stamp of the current state. Cluster time must not go back, so if the snapshot is older, all times in it
// are moved forward by the difference. A timer with a minute left then still has a minute left. seq is the number of
// commands that the current state has applied. The new state continues from this number if it is higher than its own.
func ReadSnapshotAfter(r io.Reader, after Stamp, seq Seq) (*State, error) {
	in, frames := snapshotLoader{s: New(), codec: codec.Sharing(), after: after, seq: seq}, frame.NewReader(r, kindFooter)
	for count := int64(0); ; count++ {
		kind, body, err := frames.Next()
		switch {
		case errors.Is(err, io.EOF) && count > 0:
			return in.finish()
		case err != nil && !errors.Is(err, io.EOF):
			return nil, fmt.Errorf("read snapshot, record %d: %w", count, err)
		case count == 0 && kind != kindHeader:
			return nil, errors.New("read snapshot: it does not begin with a header; this is not a snapshot")
		}
		if err := in.load(kind, body); err != nil {
			return nil, fmt.Errorf("read snapshot, record %d: %w", count, err)
		}
	}
}

// snapshotLoader reads the records of a snapshot into a state.
type snapshotLoader struct {
	s     *State
	codec codec.Codec
	after Stamp // the stamp of the state that the snapshot replaces
	seq   Seq
}

func (in *snapshotLoader) finish() (*State, error) {
	// The snapshot is undamaged, but it may contain fields that this build doesn't know. Without them, the state would
	// have another hash than the state of the other nodes.
	if in.codec.Skipped() > 0 {
		return nil, fmt.Errorf("read snapshot: it has %d fields that this build does not know: %w", in.codec.Skipped(), ErrNewer)
	}
	in.s.rebuild()
	return in.s, nil
}

// load decodes one record and adds it to its table. Indexes are built afterwards.
func (in *snapshotLoader) load(kind byte, body []byte) error {
	s, c := in.s, &in.codec
	switch kind {
	case kindHeader:
		return in.loadHeader(body)
	case kindSettings:
		tablesOf(s.View).settings = settings.Settings{}
		return c.Decode(body, &tablesOf(s.View).settings)
	}
	for i := range tableInfos {
		if tableInfos[i].kind == kind && tableInfos[i].load != nil { // indexes have kind 0 and no load function
			return tableInfos[i].load(tablesOf(s.View), c, body)
		}
	}
	return fmt.Errorf("record of unknown kind %d: %w", kind, ErrNewer)
}

func (in *snapshotLoader) loadHeader(body []byte) error {
	var h snapshotHeader
	if err := in.codec.Decode(body, &h); err != nil {
		return err
	}
	if h.Format > SnapshotFormat {
		return fmt.Errorf("snapshot format %d; this build knows up to %d: %w", h.Format, SnapshotFormat, ErrNewer)
	}
	if h.Level > NewestLevel {
		return fmt.Errorf("the snapshot is of a cluster at level %d; this build knows up to %d: %w", h.Level, NewestLevel, ErrNewer)
	}
	if later := in.after.Instant.Sub(h.Instant); later > 0 {
		h.Instant, h.Wall = in.after.Instant, in.after.Wall
		in.codec.Move(int64(later))
		h.RestoredAt = Instant(h.RestoredAt.Moved(int64(later)))
		if int(h.Level) >= feature.ParkedKeys.Level() {
			h.MovedByRestores += int64(later)
		}
	}
	tablesOf(in.s.View).movedByRestores, tablesOf(in.s.View).restoredAt = h.MovedByRestores, h.RestoredAt
	tablesOf(in.s.View).savedWall, tablesOf(in.s.View).restoredWall = h.SavedWall, h.RestoredWall
	tablesOf(in.s.View).level, tablesOf(in.s.View).era, tablesOf(in.s.View).formerIDs = int(h.Level), h.Era, h.Former
	tablesOf(in.s.View).lastFence, tablesOf(in.s.View).valueChanges = h.LastFence, h.ValueChanges
	tablesOf(in.s.View).seq, tablesOf(in.s.View).stamp, tablesOf(in.s.View).clusterID = max(h.Seq, in.seq), Stamp{Instant: h.Instant, Wall: h.Wall}, h.ClusterID
	return nil
}

// rebuild builds the indexes from the tables.
func (s *State) rebuild() {
	tablesOf(s.View).versions.Scan(func(_ VersionID, v *Version) bool {
		// Ignore errors: the definition was checked when the version was registered.
		_ = v.parse()
		s.indexVersion(v)
		return true
	})
	tablesOf(s.View).workflows.Scan(func(_ WorkflowID, w *Workflow) bool {
		s.indexName(w)
		s.updatePauseIndexes(w, 1)
		if v, ok := tablesOf(s.View).versions.Get(w.Latest); ok && !w.Retired {
			s.indexLatestVersion(w, v)
		}
		return true
	})
	tablesOf(s.View).payloadBytes += s.childKeyBytes()
	s.rebuildBindings()
	s.rebuildKeyNeeds()
	s.rebuildRuns()
	tablesOf(s.View).storedResults.rebuild()
	tablesOf(s.View).versions.Scan(func(_ VersionID, v *Version) bool {
		s.indexIdleVersion(v)
		return true
	})
	s.rebuildSmallTables()
	s.rebuildKeyDeletions()
	tablesOf(s.View).events.Scan(func(_ string, e *Event) bool {
		s.updateEventIndexes(e, 1)
		return true
	})
	tablesOf(s.View).logs.Scan(func(_ string, l *LogLine) bool {
		s.reserveOutput(l.Run, l.Cost())
		return true
	})
	tablesOf(s.View).chunks.Scan(func(_ string, c *Chunk) bool {
		if c.Run != "" {
			s.reserveOutput(c.Run, c.Cost())
		}
		return true
	})
	s.rebuildTopics()
	s.rebuildStoredKeys()
	s.rebuildParkedKeys()
	tablesOf(s.View).pins().Scan(func(id RunID, p *Pin) bool {
		if r, ok := tablesOf(s.View).runs().Get(id); ok && !r.Status.Final() {
			tablesOf(s.View).pinnedRuns.Set(pinKey{p.Worker, id})
		}
		return true
	})
	tablesOf(s.View).workers.Scan(func(_ WorkerID, w *Worker) bool { // before the task runs, so that each cohort is checked once
		w.profile = profileOf(w)
		s.joinProfile(w)
		return true
	})
	tablesOf(s.View).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		tablesOf(s.View).payloadBytes += t.taskPayloadBytes()
		if s.hasLiveRun(t) {
			s.addLiveUsage(t.Tenant, 0, t.taskPayloadBytes())
		}
		s.indexTask(t)
		return true
	})
	s.rebuildDurable()
	tablesOf(s.View).workers.Scan(func(_ WorkerID, w *Worker) bool {
		tablesOf(s.View).workerBytes += w.Cost()
		s.addWorkerToTenant(w)
		s.indexWorker(w)
		s.setWorkerOfIdentity(w)
		return true
	})
	tablesOf(s.View).pendingChanges = nil // these changes were handled before the snapshot was written
}

// rebuildSmallTables builds the indexes of revocations, tokens, schedules, idempotency keys, filters, claims and rate
// limits.
func (s *State) rebuildSmallTables() {
	tablesOf(s.View).revocations.Scan(func(_ string, r *Revocation) bool {
		s.indexRevocation(r)
		return true
	})
	tablesOf(s.View).tokens.Scan(func(_ string, t *Token) bool {
		s.indexToken(t)
		return true
	})
	tablesOf(s.View).schedules.Scan(func(_ ScheduleID, x *Schedule) bool {
		s.indexSchedule(x)
		return true
	})
	tablesOf(s.View).idempotencyKeys.Scan(func(_ string, x *IdempotencyRecord) bool {
		s.indexIdempotencyRecord(x)
		return true
	})
	s.rebuildCallerKeys()
	tablesOf(s.View).filters.Scan(func(_ FilterID, x *Filter) bool {
		s.indexFilter(x)
		return true
	})
	tablesOf(s.View).claims.Scan(func(_ limitstate.ClaimID, c *limitstate.Claim) bool {
		s.indexClaim(c, 1)
		s.indexHardClaim(c, 1)
		s.indexComputedSizes(c, 1)
		return true
	})
	tablesOf(s.View).rateLimits.Scan(func(_ string, x *RateLimit) bool {
		s.indexRateLimit(x, 1)
		return true
	})
}

// rebuildRuns builds the indexes of runs, and sets the timers of tenants.
func (s *State) rebuildRuns() {
	tablesOf(s.View).tenants.Scan(func(id TenantID, t *Tenant) bool {
		s.setTimer(TenantTimer, t.SweepAt, string(id))
		return true
	})
	tablesOf(s.View).runs().Scan(func(id RunID, r *Run) bool {
		tablesOf(s.View).runOrder.Load(r.Seq, id)
		tablesOf(s.View).indexChildRun(r, true)
		s.changeRunCount(r.Version, 1)
		tablesOf(s.View).payloadBytes += r.runPayloadBytes()
		s.countNewRun(r)
		r.labelCohort = cohortOfLabels(r.Labels)
		if r.Sticky != nil {
			s.reindexKeyRun(nil, r)
		}
		if r.Status.Final() {
			tablesOf(s.View).finishedRuns.Set(timedObjectKey{r.FinishedAt, string(id)})
			s.addLiveUsage(r.Tenant, -1, -r.runPayloadBytes())
		}
		return true
	})
}
