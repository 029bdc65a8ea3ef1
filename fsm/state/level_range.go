package state

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
)

// A level is a version of the state machine's rules. Package [feature] lists what differs between the levels.
const (
	// FirstLevel is the level of a cluster whose level was never raised.
	FirstLevel = 2
	// NewestLevel is the newest level that this build knows.
	NewestLevel = 9
)

// Level returns the level of the rules by which commands are applied.
//
//go:noinline
func (v View) Level() int {
	return max(tablesOf(v).level, FirstLevel)
}

// Has reports whether the cluster has reached the level of a feature. Every rule that differs between levels calls it.
//
//go:noinline
func (v View) Has(f feature.Feature) bool { return v.Level() >= f.Level() }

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
	return slices.DeleteFunc(slices.Clone(version.GatedFeatures), func(name string) bool {
		return v.Has(definition.GatedFeature(name))
	})
}
