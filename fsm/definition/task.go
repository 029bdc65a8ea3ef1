package definition

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Task is one task of a workflow version.
type Task struct {
	Name             string
	Action           string // in lower case; see naming.Fold
	Parents          []int  // indexes in Spec.Tasks
	Children         []int
	Retries          int32
	MaxReassignments *int32 // nil if only the setting of the cluster applies
	BackoffFactor    int64  // in thousandths; 0 means no delay
	BackoffMax       time.Duration
	ExecutionTimeout time.Duration // 0 uses the cluster's setting
	ScheduleTimeout  time.Duration // 0 uses the cluster's setting
	Slots            []Slots       // sorted by type; one worker must have all of them
	Labels           []label.Wish  // sorted by key
	UserData         string
	Durable          bool
	Conditions       []Condition
	Limits           []Limit // concurrency limits, then rate limits, then the group key of a batch
	Batch            *Batch  // nil if task runs are sent to workers one by one

	// Cohort identifies the task among the tasks of all workflow versions. The scheduler uses it to find task runs with
	// the same requirements. Package state sets it.
	Cohort  string
	limited bool // whether the task or the workflow has limits, or the task is a batch task
}

// DefaultSlotType is the type of the slot that a task needs if its definition names no slots.
const DefaultSlotType = "default"

// Slots is a number of slots of one type.
type Slots struct {
	Type  string
	Units int32
}

// Fields implements codec.Object.
func (s *Slots) Fields(c *codec.Codec) {
	codec.Str(c, 1, &s.Type)
	codec.Num(c, 2, &s.Units)
}

// SlotsFrom converts the slots in a request.
func SlotsFrom(in []*limpetv1.SlotRequest) []Slots {
	var out []Slots
	for _, x := range in {
		out = append(out, Slots{Type: x.GetType(), Units: x.GetUnits()})
	}
	return out
}

// Limited reports whether runs of the task may have to wait for a limit or a batch, and not only for a worker.
func (t *Task) Limited() bool { return t.limited }
