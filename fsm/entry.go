package fsm

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Command is one command of the log. It is the protobuf message itself, so that commands are never converted.
type Command = *limpetv1.Command

// Entry is one entry of the log: a batch of commands with the time at which they are applied.
type Entry struct {
	Stamp    state.Stamp
	Commands []Command

	level   int      // level of the rules that apply to the entry; 0 means state.FirstLevel
	encoded [][]byte // the commands that were received in encoded form; may have fewer elements than Commands
}

// Encode returns the encoded entry.
func (e *Entry) Encode() ([]byte, error) { return e.Append(nil) }

// Append appends the encoded entry to b. It reuses the bytes of commands that were received in encoded form.
func (e *Entry) Append(b []byte) ([]byte, error) {
	b, err := proto.MarshalOptions{}.MarshalAppend(b, &limpetv1.Entry{
		Format: uint32(e.Level()), Instant: int64(e.Stamp.Instant), Wall: e.Stamp.Wall,
	})
	for i := 0; i < len(e.Commands) && err == nil; i++ {
		b, err = e.appendCommand(b, i)
	}
	if err != nil {
		return nil, fmt.Errorf("encode log entry: %w", err)
	}
	return b, nil
}

// appendCommand appends the command with index i as an element of the entry's list.
func (e *Entry) appendCommand(b []byte, i int) ([]byte, error) {
	const commands = 4 // the field number in limpetv1.Entry
	b = protowire.AppendTag(b, commands, protowire.BytesType)
	if i < len(e.encoded) && len(e.encoded[i]) > 0 {
		return protowire.AppendBytes(b, e.encoded[i]), nil
	}
	b = protowire.AppendVarint(b, uint64(proto.Size(e.Commands[i])))
	return proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(b, e.Commands[i])
}

// DecodeEntry decodes an entry of the log. After an error, the node must stop: if it skipped commands, its state would
// differ from the state of the other nodes.
func DecodeEntry(b []byte) (*Entry, error) {
	var m limpetv1.Entry
	if err := proto.Unmarshal(b, &m); err != nil {
		return nil, fmt.Errorf("decode log entry: %w", err)
	}
	if m.GetFormat() > state.NewestLevel {
		return nil, fmt.Errorf("the log entry is of a cluster at level %d; this build knows up to %d: %w", m.GetFormat(), state.NewestLevel, state.ErrNewer)
	}
	for _, c := range m.GetCommands() {
		if c.GetKind() == nil {
			return nil, fmt.Errorf("log entry of level %d holds a command that this build does not know: %w", m.GetFormat(), state.ErrNewer)
		}
	}
	return &Entry{
		Stamp:    state.Stamp{Instant: state.Instant(m.GetInstant()), Wall: m.GetWall()},
		Commands: m.GetCommands(), level: max(int(m.GetFormat()), 1),
	}, nil
}

// Level returns the level of the rules that apply to the entry.
func (e *Entry) Level() int {
	if e.level == 0 {
		return state.FirstLevel
	}
	return e.level
}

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
	out.Waited, out.News, out.ValueWrites = d.m.queueTimes, d.m.news, d.m.st.ValueWrites()
	return out
}

// Result is the result of one command. Callers find the result of their command by RequestID.
type Result struct {
	RequestID string
	// Seq is the number of commands that the machine has applied, including this one.
	Seq state.Seq
	// IDs contains the IDs of the objects that the command has created, found or changed, in the order of the request.
	// For example, these are the runs of TriggerRuns, the version and the workflow of PutWorkflow, or the task runs
	// that CancelTasks has cancelled.
	IDs []string
	// Taken contains the indexes in IDs of runs that existed before the command, because they already hold the
	// requested idempotency keys.
	Taken []int
	// Refusal is set if the command was refused. A refused command has changed nothing.
	Refusal *Refusal
	// Ignored is true if the command was accepted but changed nothing, for example because it repeats a report.
	Ignored bool
}

// Outcome is the result of applying one entry.
type Outcome struct {
	Results []Result
	Effects []Effect
	// Timers is the number of timers that have fired.
	Timers int
	// Fenced is the number of workers' reports that were refused because they are about an attempt that is over.
	Fenced int
	// Forgotten contains the finished runs that were removed from the state, in the order in which they ended. Each run
	// is reported once. The history of runs is built from this list.
	Forgotten []*state.Archived
	// Waited contains the queue time of each task run that the entry has assigned.
	Waited []time.Duration
	// News contains the changes to leases and pins, which nodes show in their timeline.
	News []News
	// ValueWrites contains the changes of stored values, in their order. The node must write all of them to its disk.
	ValueWrites []state.ValueWrite
}

// LastSeq returns the Seq of the last result, or 0 if there is none. If two nodes get different values for the same
// entry, their states already differed before it.
func (o *Outcome) LastSeq() state.Seq {
	if len(o.Results) == 0 {
		return 0
	}
	return o.Results[len(o.Results)-1].Seq
}

// EffectKind says which kind of object has changed, and how.
type EffectKind uint8

// These are the kinds of changes that effects report.
const (
	// WorkerChanged means that the task runs, the lease or the labels of the worker with this ID have changed. The
	// worker's session must check whether it has to send updates.
	WorkerChanged EffectKind = iota + 1
	// RunChanged means that the run with this ID, or one of its task runs, has changed. For example, it has a new
	// status or has streamed output.
	RunChanged
	// RunFinished means that the run with this ID has ended. Callers that wait for its result can be answered.
	RunFinished
	// Reset means that a snapshot was restored, so all objects may have changed.
	Reset
	// TopicChanged means that the topic with this ID has new messages, or was deleted.
	TopicChanged
)

// Effect tells other parts of the node that a command has changed an object. It contains only the ID of the object;
// readers get the new state from a [state.View].
type Effect struct {
	Kind EffectKind
	ID   string
}
