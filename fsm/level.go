package fsm

import (
	"bytes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/format1"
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
	m.setLevel(to)
	return Result{}, nil
}

// setLevel switches to the rules of a level, and converts the state for the features that are new.
func (m *Machine) setLevel(to int) {
	before := m.st.Level()
	m.st.SetLevel(to)
	isNew := func(f feature.Feature) bool { return before < f.Level() && m.st.Has(f) }
	if isNew(feature.Schedules) {
		m.declareAllTriggers()
	}
	if isNew(feature.ValuesOnDisk) {
		m.st.MoveAllValuesToDisk()
	}
}

// WithLevel returns a copy of the state v at a higher level of the cluster's rules. If nodes have different states when
// the level is raised, the leader replaces all of them with this copy. The cluster time of the copy is later than that
// of v, so that every node accepts it. If this build doesn't know the level, or if v already has it, only the cluster
// time differs. The writes lead from the values of v to the values of the copy.
func WithLevel(v state.View, level int) (state.View, []state.ValueWrite) {
	m := Fork(v)
	out := m.Apply(&Entry{Stamp: state.Stamp{Instant: v.Now() + 1, Wall: v.Wall()}, Commands: []Command{
		{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: int32(level)}}},
	}, level: v.Level()})
	return m.View(), out.ValueWrites
}

// Format1State is a frozen copy of a state that was built only from log entries of format 1, the format of the first
// release. A node that opens the data of this release replays thousands of such entries. Nobody needs the states
// between them, so a state is converted only when it is read.
type Format1State struct{ m *format1.Machine }

// Format1State returns the state if the latest entry had log format 1. Otherwise ok is false, and [Machine.View]
// returns the state without a conversion.
func (m *Machine) Format1State() (e Format1State, ok bool) {
	if m.format1Machine == nil {
		return Format1State{}, false
	}
	return Format1State{m.format1Machine.Clone()}, true
}

// View converts the state. The time that this takes is proportional to the size of the state.
func (e Format1State) View() state.View { return fromFormat1(e.m).View }

// applyFormat1 applies an entry of log format 1 with the rules of the first release. ok is false if that release can't
// have written the entry, because the state contains records that the release doesn't know.
func (m *Machine) applyFormat1(e *Entry) (out Outcome, ok bool) {
	if m.format1Machine == nil {
		if m.format1Machine = toFormat1(m.st); m.format1Machine == nil {
			return Outcome{}, false
		}
	}
	results, removed := m.format1Machine.Replay(&limpetv1.Entry{Instant: int64(e.Stamp.Instant), Wall: e.Stamp.Wall, Commands: e.Commands})
	for _, r := range results {
		x := Result{RequestID: r.RequestID, Seq: state.Seq(r.Seq), IDs: r.IDs, Ignored: r.Ignored}
		if refusal := r.Refusal; refusal != nil {
			x.Refusal = &Refusal{Code: Code(refusal.Code), Field: refusal.Field, Got: refusal.Got, Want: refusal.Want, Hint: refusal.Hint}
		}
		out.Results = append(out.Results, x)
	}
	for _, b := range removed {
		a, err := state.DecodeArchived(b)
		if err != nil {
			panic("fsm: a finished run of log format 1 can't be read: " + err.Error()) // the run was encoded just before, so only a bug can cause this
		}
		out.Forgotten = append(out.Forgotten, a)
	}
	return out, true
}

// convertFormat1 must be called before m.st is used. If the last entries had log format 1, their results are not in
// m.st yet. Then convertFormat1 converts them and stores them there.
func (m *Machine) convertFormat1() {
	if m.format1Machine != nil {
		m.setState(fromFormat1(m.format1Machine))
		m.format1Machine = nil
	}
}

// fromFormat1 converts a state of package format1 to a state of package state. It writes a snapshot and reads it again,
// because both packages use the same format of snapshots.
func fromFormat1(m *format1.Machine) *state.State {
	var b bytes.Buffer
	err := m.WriteSnapshot(&b)
	if err == nil {
		var s *state.State
		if s, err = state.ReadSnapshot(&b); err == nil {
			return s
		}
	}
	panic("fsm: a state of log format 1 can't be read: " + err.Error()) // the snapshot is in memory, so no disk can have failed
}

// toFormat1 is the reverse of fromFormat1. It returns nil if entries of log format 1 can't have led to the state.
func toFormat1(s *state.State) *format1.Machine {
	if s.Seq() == 0 {
		return format1.NewMachine()
	}
	var b bytes.Buffer
	if err := s.WriteSnapshot(&b); err != nil {
		return nil
	}
	m, err := format1.ReadSnapshot(&b)
	if err != nil {
		return nil
	}
	return m
}
