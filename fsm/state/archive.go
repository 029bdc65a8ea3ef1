package state

import (
	"errors"
	"fmt"
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/state/frame"
	"github.com/limpet-dev/limpet/fsm/table"
)

// Archived is a finished run with everything that belongs to it in the state. When the machine deletes old runs, it
// returns them in this form, and each node stores them in its history.
type Archived struct {
	Run    *Run
	Tasks  []*TaskRun
	Pin    *Pin // nil if the run was not pinned
	Logs   []*LogLine
	Chunks []*Chunk
	// DurableLogs and Steps belong to the durable tasks of the run, or to its call.
	DurableLogs []*DurableLog
	Steps       []*DurableStep
	// Children contains the keys of the runs that the tasks have spawned.
	Children []*ChildKey
	// LacksChildren is true if a release up to 0.0.3 has written the record of a failed or cancelled run, without Children.
	LacksChildren bool
}

// Archive returns a run together with everything that belongs to it.
func (v View) Archive(r *Run) *Archived {
	a := &Archived{Run: r, Tasks: make([]*TaskRun, 0, len(r.Tasks))}
	a.Pin, _ = tablesOf(v).pins().Get(r.ID)
	_, wrote := tablesOf(v).outputBytesOfRuns.Get(r.ID)
	for _, id := range r.Tasks {
		t, ok := tablesOf(v).tasks().Get(id)
		if !ok {
			continue
		}
		a.Tasks = append(a.Tasks, t)
		v.visitSpawnedRuns(id, func(key string, run RunID) { a.Children = append(a.Children, &ChildKey{key, run}) })
		if l, ok := v.StepLog(id); ok {
			a.DurableLogs = append(a.DurableLogs, l)
			a.Steps = slices.AppendSeq(a.Steps, v.DurableSteps(id))
		}
		if !wrote {
			continue
		}
		for l := range v.Logs(id) {
			a.Logs = append(a.Logs, l)
		}
		for c := range v.StoredChunks(id, 0, 0) {
			a.Chunks = append(a.Chunks, c)
		}
	}
	return a
}

// WithoutContents returns the record of an unrecorded run for the history. It has no metadata, outputs, errors, log lines,
// streamed text or values of steps, and its input is replaced. Each task run has the reason [cause.ResultNotRecorded].
func (a *Archived) WithoutContents(input []byte) *Archived {
	r := *a.Run
	r.Input, r.Metadata, r.Labels, r.Key, r.ChildKey, r.FilterPayload = input, nil, nil, "", "", nil
	if r.Sticky != nil {
		r.Sticky = new(*r.Sticky)
		r.Sticky.User = ""
	}
	why := cause.Because(cause.ResultNotRecorded)
	if RefusalOf(a.Run, a.Tasks) != "" {
		why.Args = []string{refusedMark}
	}
	out := &Archived{Run: &r, Pin: a.Pin}
	out.DurableLogs, out.Steps = a.stepsWithoutContents()
	for _, whole := range a.Tasks {
		t := *whole
		t.Output, t.Error, t.Why, t.Past, t.Conds = nil, "", &why, nil, nil
		out.Tasks = append(out.Tasks, &t)
	}
	return out
}

// LacksContents reports whether the task run comes from a record of [Archived.WithoutContents].
func (t *TaskRun) LacksContents() bool { return t.Why != nil && t.Why.Code == cause.ResultNotRecorded }

// Size returns the approximate size of the record in bytes, in memory or encoded.
func (a *Archived) Size() int {
	const each = 256
	n := each + a.Run.runPayloadBytes()
	for _, t := range a.Tasks {
		n += each + t.taskPayloadBytes()
	}
	for _, l := range a.DurableLogs {
		n += l.Bytes
	}
	for _, child := range a.Children {
		n += len(child.Key) + len(child.Run)
	}
	return n + a.OutputBytes()
}

// OutputBytes returns the size of the log lines and the streamed output.
func (a *Archived) OutputBytes() (n int) {
	for _, l := range a.Logs {
		n += l.Cost()
	}
	for _, c := range a.Chunks {
		n += c.Cost()
	}
	return n
}

// Encode appends the record to b, in the format of snapshots. The run comes first.
func (a *Archived) Encode(b []byte) []byte {
	var c codec.Codec
	add := func(kind byte, o codec.Object) { b = frame.Append(b, kind, &c, o) }
	add(kindRun, a.Run)
	for _, t := range a.Tasks {
		add(kindTaskRun, t)
	}
	if a.Pin != nil {
		add(kindPin, a.Pin)
	}
	for _, l := range a.Logs {
		add(kindLogLine, l)
	}
	for _, c := range a.Chunks {
		add(kindChunk, c)
	}
	for _, l := range a.DurableLogs {
		add(kindDurableLog, l)
	}
	for _, x := range a.Steps {
		add(kindDurableStep, x)
	}
	for _, child := range a.Children {
		add(kindChild, child)
	}
	if len(a.Children) == 0 && a.canBeRetried() && !a.LacksChildren {
		add(kindChild, &ChildKey{}) // tells the record from one of an earlier release
	}
	return b
}

func (a *Archived) canBeRetried() bool { return a.Run.Status == Failed || a.Run.Status == Cancelled }

// DecodeArchived decodes a record. It skips objects of a kind that this build does not know.
func DecodeArchived(b []byte) (*Archived, error) {
	a := &Archived{}
	for len(b) > 0 {
		body, rest, err := frame.Cut(b)
		if err != nil {
			return nil, fmt.Errorf("archived run: %w", err)
		}
		if err := a.load(b[0], body); err != nil {
			return nil, fmt.Errorf("archived run: %w", err)
		}
		b = rest
	}
	if a.Run == nil {
		return nil, errors.New("archived run: there is no run in it: it is damaged")
	}
	if a.LacksChildren = len(a.Children) == 0 && a.canBeRetried(); len(a.Children) == 1 && a.Children[0].Key == "" {
		a.Children = nil
	}
	return a, nil
}

func (a *Archived) load(kind byte, body []byte) (err error) {
	switch kind {
	case kindRun:
		a.Run = &Run{}
		err = codec.Decode(body, a.Run)
	case kindTaskRun:
		a.Tasks, err = appendDecoded(a.Tasks, body)
	case kindPin:
		a.Pin = &Pin{}
		err = codec.Decode(body, a.Pin)
	case kindLogLine:
		a.Logs, err = appendDecoded(a.Logs, body)
	case kindChunk:
		a.Chunks, err = appendDecoded(a.Chunks, body)
	case kindDurableLog:
		a.DurableLogs, err = appendDecoded(a.DurableLogs, body)
	case kindDurableStep:
		a.Steps, err = appendDecoded(a.Steps, body)
	case kindChild:
		a.Children, err = appendDecoded(a.Children, body)
	}
	return err
}

func appendDecoded[T any, P codec.Pointer[T]](list []P, body []byte) ([]P, error) {
	o := P(new(T))
	err := codec.Decode(body, o)
	return append(list, o), err
}

// Past returns a copy of the view that contains archived runs instead of its own runs. So code for current runs can
// also read runs from the history. Workflows, workers and all other objects are the current ones, and
// [View.CountChildRuns] counts the children in the current state. The copy is only for reading: it has no indexes of the
// archived runs, so it must not be passed to fsm.Fork.
func (v View) Past(list ...*Archived) View {
	s := *tablesOf(v)
	s.runRecords, s.runCount, s.taskRunCount, s.pinCount = table.CachedMap[string, runRecord]{}, 0, 0, 0
	s.runOrder, s.logs, s.chunks = table.New[Seq, RunID](), table.New[string, *LogLine](), table.New[string, *Chunk]()
	s.durableLogs, s.durableSteps = table.New[TaskRunID, *DurableLog](), table.New[string, *DurableStep]()
	for _, a := range list {
		s.runs().Set(a.Run.ID, a.Run)
		s.runOrder.Set(a.Run.Seq, a.Run.ID)
		for _, t := range a.Tasks {
			s.tasks().Set(t.ID, t)
		}
		if a.Pin != nil {
			s.pins().Set(a.Pin.Run, a.Pin)
		}
		for _, l := range a.Logs {
			s.logs.Set(l.Key(), l)
		}
		for _, c := range a.Chunks {
			s.chunks.Set(c.Key(), c)
		}
		for _, l := range a.DurableLogs {
			s.durableLogs.Set(l.Task, l)
		}
		for _, x := range a.Steps {
			s.durableSteps.Set(x.key(), x)
		}
	}
	return viewOf(&s)
}
