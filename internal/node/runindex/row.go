// Package runindex describes finished runs briefly, so that lists and counts needn't read their records. The history
// stores a [Row] for each run, and a [Summary] with the numbers of each minute. The services compute the same values for
// the runs in memory.
package runindex

import (
	"cmp"
	"hash/crc32"

	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// Row contains the fields of a finished run by which most lists select it.
type Row struct {
	End      state.RunEnd // the time of the end, and the ID of the run
	Tenant   state.TenantID
	Workflow state.WorkflowID
	Version  state.VersionID
	Status   state.Status
	// The times are in Unix nanoseconds. StartedWall is 0 if no task has started.
	CreatedWall, StartedWall, FinishedWall int64
	// If the run has failed, FailedTask is the index of the task that failed first, and Error is the first line of its error.
	FailedTask int
	Error      string
	// Refusal is the result of [state.RefusalOf]. The history adds it to the rows of older releases in the background.
	Refusal string
	// Tag is zero, which means an unknown key, in the result of [RowOf].
	Tag KeyTag
}

// Visitor receives one row, and returns false to end the visit. read returns the record of the run, or nil if the record
// has been deleted in the meantime. The visitor must not keep the pointer to the row, or call read after it has returned.
type Visitor func(row *Row, read func() (*state.Archived, error)) bool

// RowOf returns the row of a finished run. It needs the task runs only if the run has failed.
func RowOf(r *state.Run, tasks []*state.TaskRun) Row {
	row := Row{
		End: state.EndOf(r), Tenant: r.Tenant, Workflow: r.Workflow, Version: r.Version, Status: r.Status,
		CreatedWall: r.CreatedWall, StartedWall: r.StartedWall, FinishedWall: r.FinishedWall,
	}
	if r.Status != state.Failed {
		return row
	}
	row.Refusal = state.RefusalOf(r, tasks)
	var first *state.TaskRun
	for _, t := range tasks {
		if t.Status == state.Failed && (first == nil || t.FinishedWall < first.FinishedWall) {
			first = t
		}
	}
	if first != nil {
		row.FailedTask, row.Error = first.Index, taskerror.FirstLine(say.End(first.Cause, first.Error, first.Why))
	}
	return row
}

// Duration returns the time from the first start of a task to the end of the run, in nanoseconds.
func (r *Row) Duration() int64 { return max(0, r.FinishedWall-cmp.Or(r.StartedWall, r.CreatedWall)) }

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
