package limitstate

import (
	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// BatchMember contains the fields of a task run that are needed for its batch.
type BatchMember struct {
	// Group is the value of the task's group key. Bytes is the size that the task run adds to the message that assigns
	// the batch.
	Group string
	Bytes int64
	// WaitsUntil is the time until which the task run waits for others to join its batch, or 0 if this wait is over.
	WaitsUntil clock.Instant
	// Leads means that this task run is the leader of its batch queue: the scheduler looks for a worker only for the
	// leader, and the other task runs of the batch follow it to the same worker.
	Leads bool
	// Batch is the ID of the batch in which the task run was last assigned to a worker, and Size is the number of task
	// runs in that batch.
	Batch string
	Size  int32
	// SharesSlots means that another member of the batch occupies the slots, because a batch needs them only once.
	SharesSlots bool
}

// Fields implements codec.Object.
func (b *BatchMember) Fields(c *codec.Codec) {
	codec.Str(c, 1, &b.Group)
	codec.Num(c, 2, &b.Bytes)
	codec.Num(c, 3, &b.WaitsUntil)
	codec.Flag(c, 4, &b.Leads)
	codec.Str(c, 5, &b.Batch)
	codec.Num(c, 6, &b.Size)
	codec.Flag(c, 7, &b.SharesSlots)
}
