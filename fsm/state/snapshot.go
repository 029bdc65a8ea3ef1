package state

import (
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/state/frame"
)

// SnapshotFormat is the newest format of snapshots that this build reads. Increase it, with the level, when a snapshot
// gets a new record or field.
const SnapshotFormat = 2

// snapshotFormat returns the format of snapshots at a cluster level.
func snapshotFormat(level int) int64 {
	if level < feature.SnapshotFormat2.Level() {
		return 1
	}
	return SnapshotFormat
}

// A snapshot is a sequence of frames. Each frame contains a kind, a length and the bytes of an object. The first frame
// is a header. The last is a footer with the number of records and the hash of the state.
const (
	kindHeader = iota + 1
	kindFooter
	kindSettings
	kindKey
	kindTenant
	kindWorkflow
	kindVersion
	kindWorker
	kindRun
	kindTaskRun
	kindPin
	kindChild
	kindRequest
	kindEvent
	kindCase
	kindLogLine
	kindChunk
	kindAudit
	kindRevocation
	kindToken
	kindSchedule
	kindIdempotency
	kindClaim
	kindFilter
	kindRateLimit
	kindDeliveries
	kindDurableLog
	kindDurableStep
	kindBinding
	kindTopic
	kindProducer
	kindCallerKeyPage
	kindStoredKey
	kindParkedClass
	kindRowChange
	kindListUpload
	kindDisk
	kindDeletedFolder
	kindKeyNeed
	kindKeyDeletion
)

type snapshotHeader struct {
	Format    int64
	Seq       Seq
	Instant   Instant
	Wall      int64
	ClusterID string
	Level     int64 // 0 if it was never raised
	Era       int64 // see [View.Era]; 0 for the first era
	Former    []string
	LastFence int64
	// These are the fields of [ValuesID]. They let a node find the values of a snapshot without reading all of it.
	ValueChanges, ValueSum uint64
	ValueBytes             int64

	MovedByRestores int64
	RestoredAt      Instant
	RestoredWall    int64
	SavedWall       int64
}

// Fields implements codec.Object.
func (h *snapshotHeader) Fields(c *codec.Codec) {
	codec.Num(c, 1, &h.Format)
	codec.Num(c, 2, &h.Seq)
	codec.Num(c, 3, &h.Instant)
	codec.Num(c, 4, &h.Wall)
	codec.Str(c, 5, &h.ClusterID)
	codec.Num(c, 6, &h.Level)
	codec.Num(c, 7, &h.Era)
	codec.Strs(c, 8, &h.Former)
	codec.Num(c, 9, &h.LastFence)
	codec.Num(c, 10, &h.ValueChanges)
	codec.Num(c, 11, &h.ValueBytes)
	codec.Num(c, 12, &h.ValueSum)
	codec.Num(c, 13, &h.MovedByRestores)
	codec.Num(c, 14, &h.RestoredAt)
	codec.Num(c, 15, &h.RestoredWall)
	codec.Num(c, 16, &h.SavedWall)
}

// visitRecords visits all objects of the state in the order of a snapshot.
func (v View) visitRecords(visit recordVisitor) error {
	t := tablesOf(v)
	if err := visit(kindHeader, &snapshotHeader{
		Format: snapshotFormat(t.level), Seq: t.seq, Instant: t.stamp.Instant, Wall: t.stamp.Wall, ClusterID: t.clusterID,
		Level: int64(t.level), Era: t.era, Former: t.formerIDs, LastFence: t.lastFence,
		ValueChanges: t.valueChanges, ValueBytes: int64(t.storedTotal.DiskBytes), ValueSum: t.storedTotal.diskSum,
		MovedByRestores: t.movedByRestores, RestoredAt: t.restoredAt, RestoredWall: t.restoredWall, SavedWall: t.savedWall,
	}); err != nil {
		return err
	}
	if err := visit(kindSettings, &tablesOf(v).settings); err != nil {
		return err
	}
	for i := range tableInfos {
		if tableInfos[i].kind == 0 {
			continue
		}
		if err := tableInfos[i].scan(tablesOf(v), visit); err != nil {
			return err
		}
	}
	return nil
}

// Hash returns a hash of the whole state. It is equal on all nodes that have applied the same commands. It reads the
// whole state, so call it on a copy and not while commands wait.
func (v View) Hash() uint64 {
	sum := xxhash.New()
	var c codec.Codec
	buf := make([]byte, 0, 1024)
	_ = v.visitRecords(func(kind byte, o codec.Object) error {
		buf = c.Encode(append(buf[:0], kind), o)
		_, _ = sum.Write(buf)
		return nil
	})
	return sum.Sum64()
}

// WriteSnapshot writes the state. The machine may apply commands at the same time if v is a copy of its state. The
// checksum in the footer equals [View.Hash].
func (v View) WriteSnapshot(w io.Writer) error {
	out := frame.NewWriter(w)
	err := v.visitRecords(out.Write)
	if err == nil {
		err = out.End(kindFooter)
	}
	if err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}
