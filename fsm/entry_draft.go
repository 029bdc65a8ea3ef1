package fsm

import (
	"fmt"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Draft is a log entry that the leader is still building. Each added command is applied to the machine immediately, so
// the machine is ahead of the log. The leader first adds the queued commands, and then the scheduler adds assignments
// that result from them. Applying [Draft.Entry] to another machine in the same state has the same outcome.
type Draft struct {
	m            *Machine
	entry        Entry
	beginOutcome Outcome // what has happened before the first command, such as timers that fired
	results      []Result
}

// Draft starts a new log entry. Until the entry is complete, the machine must only be changed through the draft.
func (m *Machine) Draft(stamp state.Stamp) *Draft {
	return &Draft{m: m, entry: Entry{Stamp: stamp}, beginOutcome: m.Begin(stamp)}
}

// Add applies commands and appends them to the entry, including commands that are refused.
func (d *Draft) Add(cmds ...Command) []Result { return d.AddEncoded(cmds, nil) }

// AddEncoded is like Add, but reuses the encoded form of commands. data is nil, or has one element for each command,
// which is empty if the command isn't encoded. The caller must not change cmds or data afterwards.
func (d *Draft) AddEncoded(cmds []Command, data [][]byte) []Result {
	if len(data) > 0 {
		if len(data) != len(cmds) { // otherwise, the log would contain other commands than the ones that are applied here
			panic(fmt.Sprintf("fsm: %d encoded commands for %d", len(data), len(cmds)))
		}
		d.entry.encoded = append(slices.Grow(d.entry.encoded, len(data)), make([][]byte, len(d.entry.Commands)-len(d.entry.encoded))...)
		d.entry.encoded = append(d.entry.encoded, data...)
	}
	from := len(d.results)
	d.entry.Commands = append(slices.Grow(d.entry.Commands, len(cmds)), cmds...)
	d.results = slices.Grow(d.results, len(cmds))
	d.m.effects = slices.Grow(d.m.effects, effectsPerCommand*len(cmds))
	for _, c := range cmds {
		d.results = append(d.results, d.m.applyCommand(c))
	}
	return d.results[from:]
}

// Try adds a command if the state machine accepts it. Otherwise, it returns the refusal, and neither the entry nor the
// state is changed. The command must have no request ID, because the state would store the refusal under this ID.
func (d *Draft) Try(c Command) *Refusal {
	before, fenced := d.m.st.Seq(), d.m.fencedReports
	r := d.m.applyCommand(c)
	if r.Refusal != nil {
		d.m.st.ResetSeq(before)
		d.m.fencedReports = fenced
		return r.Refusal
	}
	d.entry.Commands, d.results = append(d.entry.Commands, c), append(d.results, r)
	return nil
}

// View returns the state with all commands of the draft applied. It is valid until the next change; see [Machine.Peek].
func (d *Draft) View() state.View { return d.m.Peek() }

// Len returns the number of commands in the draft.
func (d *Draft) Len() int { return len(d.entry.Commands) }

// Entry returns the entry for the log.
func (d *Draft) Entry() *Entry {
	d.entry.level = d.m.st.Level()
	return &d.entry
}

// Outcome returns what [Machine.Apply] would return for the entry.
func (d *Draft) Outcome() Outcome {
	out := d.beginOutcome
	out.Results, out.Effects, out.Fenced = d.results, d.m.effects, d.m.fencedReports
	out.Waited, out.News = d.m.queueTimes, d.m.news
	return out
}
