package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// raiseLevel raises the level of the cluster, which is the version of the state machine's rules. The new rules apply
// from the next command on. The leader proposes this command when the builds of all nodes support the new level.
func (m *Machine) raiseLevel(c *limpetv1.RaiseLevel) (Result, *Refusal) {
	to := int(c.GetLevel())
	switch {
	case to > state.NewestLevel:
		return Result{}, refuse(CodeInvalid, "level", itoa(to), cause.LevelUnknown, itoa(state.NewestLevel))
	case to <= m.st.Level():
		return Result{Ignored: true}, nil
	}
	before := m.st.Has(feature.Schedules)
	m.st.SetLevel(to)
	if m.st.Has(feature.Schedules) && !before {
		m.declareAllTriggers()
	}
	return Result{}, nil
}

// WithLevel returns a copy of the state v at a higher level of the cluster's rules. If nodes have different states when
// the level is raised, the leader replaces all of them with this copy. The cluster time of the copy is later than that
// of v, so that every node accepts it. If this build doesn't know the level, or if v already has it, only the cluster
// time differs.
func WithLevel(v state.View, level int) state.View {
	m := Fork(v)
	m.Apply(&Entry{Stamp: state.Stamp{Instant: v.Now() + 1, Wall: v.Wall()}, Commands: []Command{
		{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: int32(level)}}},
	}, level: v.Level()})
	return m.View()
}
