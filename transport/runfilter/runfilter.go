// Package runfilter selects runs for the lists of all services, and for the calls that cancel or replay many runs.
//
// A new condition needs a field in [Filter], a line in its check, in [Filter.NeedsRecord] or [Filter.MatchesRow], and in
// [Filter.Describe], and a line in each service that offers the condition.
package runfilter

import (
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// maxListLength limits the length of each list in a filter, because every run is compared with the whole list.
const maxListLength = 1000

const (
	// These costs limit how much work a list can cause. Checking the fields of a run costs 1. pinCost is added for a
	// run whose pin is checked, and metadataCost for each pair that is searched for in its metadata. In addition, each
	// bytesPerCost bytes of metadata cost 1.
	pinCost, metadataCost, bytesPerCost = 3, 10, 256
)

// Filter selects runs of one tenant. Fields with the value that [New] sets match all runs.
type Filter struct {
	Tenant       state.TenantID
	Statuses     []state.Status     // as returned by [state.Status.Simple]
	Since, Until int64              // time of creation in Unix nanoseconds, inclusive
	ByEnd        bool               // Since and Until apply to the end of a run instead, so unfinished runs don't match
	Workflows    []state.WorkflowID // any of these
	WorkflowName string
	Worker       state.WorkerID // the worker that one of the run's task runs is assigned to, or was assigned to last
	PinnedTo     state.WorkerID
	Parent       string      // id of the run or task run that started the run as a child
	Event        string      // id of the event that started the run
	Keys         []string    // any of these idempotency keys
	StickyKey    state.KeyID // also selects the free runs of the key
	IDPrefix     string
	Error        string // a text in lower case that the error of a failed task contains
	Group        string // the ID of a [Failure]
	Running      RunningFilter
	Refusals     RefusalFilter
	Search       Search // conditions for the metadata

	// MinLastLine lets a search for StickyKey skip runs in the history that have no log line with at least this number. The
	// search can still return such runs. The caller may raise the number during the search.
	MinLastLine state.Seq
	// KeyHashes lets a search without StickyKey skip runs in the history that have none of these keys. It can still return others.
	KeyHashes map[runindex.KeyHash]bool

	cost    int
	keyHash runindex.KeyHash         // of StickyKey, once it was needed
	hasName map[state.VersionID]bool // whether each version that was seen belongs to the workflow WorkflowName
}

// RunningFilter selects unfinished runs and task runs by whether a worker executes them.
type RunningFilter string

const (
	// OnWorker selects task runs that a worker executes, and runs with such a task run.
	OnWorker RunningFilter = "ON_WORKER"
	// Evicted selects evicted task runs, and runs with such a task run.
	Evicted RunningFilter = "EVICTED"
)

// RefusalFilter selects failed runs by whether a method has refused them; see [state.RefusalOf]. It ignores other runs.
type RefusalFilter string

// The values of a [RefusalFilter]. The empty value selects all failed runs.
const (
	OnlyRefused    RefusalFilter = "only"
	WithoutRefused RefusalFilter = "none"
)

func (f RefusalFilter) matches(status state.Status, refusal string) bool {
	if f == "" || status != state.Failed {
		return true
	}
	return (refusal != "") == (f == OnlyRefused)
}

// New returns a filter that matches all runs of a tenant.
func New(tenant state.TenantID) *Filter { return &Filter{Tenant: tenant, Until: math.MaxInt64} }

// SetStatuses selects runs with one of the statuses in a request. Like the other methods that set a condition, it
// returns an error that names the field of the request.
func (f *Filter) SetStatuses(field string, names []string) (err error) {
	f.Statuses, err = ParseStatuses(field, names)
	return err
}

// SetWorkflows selects runs of one of the workflows with the given ids.
func (f *Filter) SetWorkflows(field string, ids []string) (err error) {
	if err = checkLength(field, ids); err == nil {
		f.Workflows, err = input.IDs[state.WorkflowID](field, ids)
	}
	return err
}

// SetMetadata selects runs by pairs of the form key:value.
func (f *Filter) SetMetadata(field string, pairs []string) (err error) {
	if err = checkLength(field, pairs); err == nil {
		f.Search.Pairs, err = ParsePairs(field, pairs)
	}
	return err
}

func checkLength(field string, list []string) error {
	if len(list) > maxListLength {
		return input.Invalid(field, strconv.Itoa(len(list)), "can have at most "+strconv.Itoa(maxListLength)+" entries", "split the request")
	}
	return nil
}

// AllStatuses returns the statuses that runs can have. SDKs know no others.
func AllStatuses() []state.Status {
	return []state.Status{state.Queued, state.Running, state.Completed, state.Failed, state.Cancelled}
}

// ParseStatus returns the status with this name in upper or lower case.
func ParseStatus(name string) (state.Status, bool) {
	all := AllStatuses()
	i := slices.IndexFunc(all, func(s state.Status) bool { return strings.EqualFold(s.String(), name) })
	return all[max(i, 0)], i >= 0
}

// ParseStatuses converts the names of statuses in a request.
func ParseStatuses(field string, names []string) ([]state.Status, error) {
	if err := checkLength(field, names); err != nil {
		return nil, err
	}
	var out []state.Status
	for i, name := range names {
		status, ok := ParseStatus(name)
		if !ok {
			return nil, input.Invalid(fmt.Sprintf("%s[%d]", field, i), name, "must be "+choice.Or(choice.Names(AllStatuses())), "")
		}
		out = append(out, status)
	}
	return out, nil
}

// Matches reports whether the filter selects a run.
func (f *Filter) Matches(v state.View, r *state.Run) bool {
	f.cost++
	return f.HasStatus(r.Status) && f.matchesExceptStatus(v, r) && (f.Running == "" || f.hasRunningTask(v, r))
}

func (f *Filter) hasRunningTask(v state.View, r *state.Run) bool {
	f.cost += len(r.Tasks)
	return slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
		t, ok := v.TaskRun(id)
		return ok && f.isRunning(t)
	})
}

// isRunning reports whether a task run meets the condition Running.
func (f *Filter) isRunning(t *state.TaskRun) bool {
	switch f.Running {
	case OnWorker:
		return t.Status == state.Running
	case Evicted:
		return t.Status == state.Evicted
	}
	return true
}

// HasStatus reports whether the filter selects runs or task runs with this status.
func (f *Filter) HasStatus(s state.Status) bool { return emptyOrContains(f.Statuses, s.Simple()) }

// emptyOrContains reports whether a list contains x. An empty list allows all values.
func emptyOrContains[T comparable](list []T, x T) bool {
	return len(list) == 0 || slices.Contains(list, x)
}

// HasFinalStatus reports whether the filter can select runs or task runs that have ended.
func (f *Filter) HasFinalStatus() bool {
	return len(f.Statuses) == 0 || slices.ContainsFunc(f.Statuses, state.Status.Final)
}

// MatchesRow reports whether a finished run meets the conditions that its row can answer. v contains the workflows.
func (f *Filter) MatchesRow(v state.View, row *runindex.Row) bool {
	if !f.Refusals.matches(row.Status, row.Refusal) {
		return false
	}
	if needsFailure := f.Error != "" || f.Group != ""; needsFailure && row.Status != state.Failed {
		return false
	}
	return f.mayMatchTag(row.Tag) && f.HasStatus(row.Status) && f.matchesRowExceptStatus(v, row) && f.Running == "" &&
		(f.Group == "" || FailureOf(v, row).ID() == f.Group)
}

// TagFilter returns the function with which the history can skip runs, or nil if the filter has no sticky key.
func (f *Filter) TagFilter() runindex.TagFilter {
	if f.StickyKey == "" && f.KeyHashes == nil {
		return nil
	}
	return f.mayMatchTag
}

func (f *Filter) mayMatchTag(tag runindex.KeyTag) bool {
	if f.StickyKey == "" {
		return f.KeyHashes == nil || f.KeyHashes[tag.Hash] || tag.Hash == runindex.UnknownKey
	}
	if f.keyHash == runindex.UnknownKey {
		f.keyHash = runindex.HashKey(f.StickyKey)
	}
	matches := tag.Hash == f.keyHash && tag.LastLine >= f.MinLastLine
	return matches || tag.Hash == runindex.UnknownKey
}

// NeedsRecord reports whether [Filter.Matches] must check a run whose row matches. A row has only a hash of the sticky key.
func (f *Filter) NeedsRecord(row *runindex.Row) bool {
	return f.Worker != "" || f.PinnedTo != "" || f.Parent != "" || f.Event != "" || len(f.Keys) > 0 || f.StickyKey != "" ||
		len(f.Search.Pairs) > 0 || !f.matchesErrorText(row.Error)
}

func (f *Filter) matchesRowExceptStatus(v state.View, row *runindex.Row) bool {
	at := row.CreatedWall
	if f.ByEnd {
		at = row.FinishedWall
	}
	isInTime := at >= f.Since && at <= f.Until && (!f.ByEnd || row.Status.Final())
	if row.Tenant != f.Tenant || !isInTime || !emptyOrContains(f.Workflows, row.Workflow) || !strings.HasPrefix(string(row.End.Run), f.IDPrefix) {
		return false
	}
	if f.WorkflowName == "" {
		return true
	}
	matches, isKnown := f.hasName[row.Version]
	if !isKnown {
		name := WorkflowName(v, row.Workflow, row.Version)
		matches = name != "" && v.IsSameWorkflow(row.Tenant, name, f.WorkflowName)
		if f.hasName == nil {
			f.hasName = map[state.VersionID]bool{}
		}
		f.hasName[row.Version] = matches
	}
	return matches
}

// WorkflowName returns the name of a run's workflow, also if the version of the run was deleted. It is empty if the
// workflow was deleted.
func WorkflowName(v state.View, workflow state.WorkflowID, version state.VersionID) string {
	if known, ok := v.Version(version); ok {
		return known.Name
	}
	if w, ok := v.WorkflowByID(workflow); ok {
		return w.Name
	}
	return ""
}

func (f *Filter) matchesExceptStatus(v state.View, r *state.Run) bool {
	if f.StickyKey != "" && (r.Sticky == nil || r.Sticky.ID != f.StickyKey) {
		return false
	}
	if row := runindex.RowOf(r, nil); !f.matchesRowExceptStatus(v, &row) {
		return false
	}
	matchesParent := f.Parent == "" || f.Parent == string(r.ParentTaskRun) || f.Parent == string(r.ParentRun)
	matchesEvent := f.Event == "" || f.Event == r.EventID
	matchesKeys := len(f.Keys) == 0 || (r.Key != "" && slices.Contains(f.Keys, r.Key))
	if !matchesParent || !matchesEvent || !matchesKeys {
		return false
	}
	if (f.Error != "" || f.Group != "") && !f.matchesFailure(v, r) {
		return false
	}
	if f.Refusals != "" && !f.Refusals.matches(r.Status, v.Refusal(r)) {
		return false
	}
	if f.PinnedTo != "" {
		f.cost += pinCost
		if pin, ok := v.Pin(r.ID); !ok || pin.Worker != f.PinnedTo {
			return false
		}
	}
	return (f.Worker == "" || f.usesWorker(v, r)) && f.matchesMetadata(r.Metadata)
}

func (f *Filter) usesWorker(v state.View, r *state.Run) bool {
	f.cost += len(r.Tasks)
	return slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
		t, ok := v.TaskRun(id)
		return ok && t.Worker == f.Worker
	})
}

func (f *Filter) matchesMetadata(metadata []byte) bool {
	before := f.Search.BytesRead()
	met := f.Search.Matches(metadata)
	f.cost += metadataCost*len(f.Search.Pairs) + (f.Search.BytesRead()-before)/bytesPerCost
	return met
}

// Cost returns the cost of all checks so far. Checking the fields of one run costs 1.
func (f *Filter) Cost() int { return f.cost }

// allRuns iterates over all runs, newest first, until the search must stop.
func (f *Filter) allRuns(ctx context.Context, v state.View) iter.Seq[*state.Run] {
	return func(yield func(*state.Run) bool) {
		for r := range v.Runs(true) {
			if f.Search.CheckLimits(ctx) != nil || !yield(r) {
				return
			}
		}
	}
}

// Runs iterates over the matching runs in a view, newest first. The caller must then call [Search.CheckLimits],
// which returns an error if the iteration stopped early.
func (f *Filter) Runs(ctx context.Context, v state.View) iter.Seq[*state.Run] {
	return func(yield func(*state.Run) bool) {
		for r := range f.allRuns(ctx, v) {
			if f.Matches(v, r) && !yield(r) {
				return
			}
		}
	}
}

// TaskRuns iterates like [Filter.Runs], but over matching task runs. The status and the worker must match the task run,
// and the other conditions its run.
func (f *Filter) TaskRuns(ctx context.Context, v state.View) iter.Seq2[*state.Run, *state.TaskRun] {
	return func(yield func(*state.Run, *state.TaskRun) bool) {
		for r := range f.allRuns(ctx, v) {
			if !f.matchesExceptStatus(v, r) {
				continue
			}
			for _, id := range r.Tasks {
				if t, ok := v.TaskRun(id); ok && f.HasStatus(t.Status) && f.isRunning(t) && (f.Worker == "" || f.Worker == t.Worker) && !yield(r, t) {
					return
				}
			}
		}
	}
}

// ToCancel returns the ids of the matching runs that have not ended, newest first.
func (f *Filter) ToCancel(ctx context.Context, v state.View) ([]string, error) {
	return f.matchingIDs(ctx, v, func(r *state.Run) bool { return !r.Status.Final() && !r.FreesKey() })
}

// ToReplay returns the ids of the matching runs that have ended, newest first. If the filter contains statuses, it also
// returns matching runs that have not ended.
func (f *Filter) ToReplay(ctx context.Context, v state.View) ([]string, error) {
	return f.matchingIDs(ctx, v, func(r *state.Run) bool { return len(f.Statuses) > 0 || r.Status.Final() })
}

func (f *Filter) matchingIDs(ctx context.Context, v state.View, keep func(*state.Run) bool) (ids []string, err error) {
	for r := range f.allRuns(ctx, v) {
		if keep(r) && f.Matches(v, r) {
			ids = append(ids, string(r.ID))
		}
	}
	return ids, f.Search.CheckLimits(ctx)
}
