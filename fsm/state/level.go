package state

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/definition"
)

// A level is a version of the state machine's rules. The state contains the level of the cluster, so all nodes apply
// the same rules, even if their builds differ. The leader raises the level when all nodes know the next one.
//
// Clusters are at level 2, 5, 6 or 7. No release knew level 3 or 4.
const (
	// FirstLevel is the level of a cluster whose level was never raised. Release 236f2ee supports no later level.
	//
	// Since level 2 a HARD run is pinned only to a worker that can run all of it, names that differ only in case are
	// refused, and a workflow that returns to an earlier definition gets the version of this definition again.
	FirstLevel = 2
	// NewestLevel is the newest level that this build knows.
	//
	// Since level 5 the state stores reasons as codes and no sentences. There can be several tenants, with limits, and
	// each has its own share of the stored audit records, events and revocations. Tokens have records and can be
	// revoked, and signing keys can be retired. Schedules start runs. Workflows may have event filters, idempotency
	// keys, concurrency limits, rate limits and batch tasks. A restored cluster begins a new era; see [View.Era].
	//
	// Since level 6 the state remembers the deliveries to webhooks for days. Workflows can be paused, and deleted while
	// they have runs. Their names may differ only in case. Events list the runs that were waiting for them. Runs can
	// start again if their worker is lost. Cleanup runs free the state of ended runs. A sleep condition keeps its timer
	// while other conditions are checked. With many workers, the schedule timeout of a pinned SOFT run gets a shorter
	// explanation. The leader raises the level only when all nodes have the same state, so differences that release
	// 3a6ab9f3 left between the nodes of an upgraded cluster end there. Release 711d40b3 supports no later level.
	//
	// Since level 7 the runs of a schedule get the policy for lost workers from its metadata. Events store their
	// priority, so that a replay keeps it.
	// The reason for a timeout names the time that really applied, with all extensions. Stored reasons distinguish
	// workers that have stopped or drained from lost ones.
	NewestLevel = 7
)

// Level returns the level of the rules by which commands are applied.
//
//go:noinline
func (v View) Level() int {
	return max(tablesOf(v).level, FirstLevel)
}

// HasLevel reports whether the cluster has reached a level of its rules. Every rule that differs between levels calls
// it.
//
//go:noinline
func (v View) HasLevel(level int) bool { return v.Level() >= level }

// SetLevel switches the state to the rules of a level.
//
//go:noinline
func (s *State) SetLevel(to int) { tablesOf(s.View).level = to }

// Unserved returns the names of the features that a version needs and that the cluster does not support at its level.
// No run of the version starts while there are any, because the run would ignore part of its definition.
func (v View) Unserved(version *Version) []string {
	if len(version.GatedFeatures) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(version.GatedFeatures), func(name string) bool { return v.HasLevel(definition.ServedSince(name)) })
}
