package limitstate

import (
	"cmp"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/table"
)

// BatchQueue identifies a queue of task runs that can be in the same batch. They have the same value of the task's
// group key, need the same worker labels, and are pinned to the same worker or to none. Labels and Worker must not
// contain line breaks, which separate the fields in Key.
type BatchQueue struct{ Group, Labels, Worker string }

// Key returns a text that identifies the queue. In sorted order, the queues of a group are next to each other.
func (q BatchQueue) Key() string { return q.Group + "\n" + q.Labels + "\n" + q.Worker }

// ParseBatchQueue is the inverse of [BatchQueue.Key].
func ParseBatchQueue(key string) BatchQueue {
	worker := strings.LastIndex(key, "\n")
	labels := strings.LastIndex(key[:worker], "\n")
	return BatchQueue{key[:labels], key[labels+1 : worker], key[worker+1:]}
}

// QueuePosition determines the order of task runs in a queue. Higher priorities come first, and then lower values of
// Seq.
type QueuePosition struct {
	Priority int32
	Seq      uint64
	ID       string
}

// BatchWaiter is a task run that waits for a batch.
type BatchWaiter struct {
	BatchQueue
	QueuePosition
	// Bytes is the size that the task run adds to the message that assigns its batch.
	Bytes int64
	// TimedOut means that the task run has waited long enough, so its batch starts even if it isn't full. Leads means
	// that the task run leads its batch: the scheduler looks for a worker for it, and the other task runs follow.
	TimedOut, Leads bool
}

// BatchCounts contains the number of task runs in a batch queue (Waiters), how many of them have waited long enough
// (TimedOut), and their total size.
type BatchCounts struct {
	Waiters, TimedOut int
	Bytes             int64
}

type waiterKey struct {
	queue string
	QueuePosition
}

func lessWaiter(a, b waiterKey) bool {
	return cmp.Or(cmp.Compare(a.queue, b.queue), cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.ID, b.ID)) < 0
}

// memberKey is an entry of the indexes leaders and members of [Batches]. In leaders, group is the key of a batch queue,
// and id is the task run that leads its next batch. In members, group is the ID of a running batch, and id is one of
// its task runs.
type memberKey struct{ group, id string }

func lessMember(a, b memberKey) bool {
	return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.id, b.id)) < 0
}

// Batches contains all task runs that wait for a batch, and all running batches. Clones share memory until one of them
// changes. Methods that only read can be called on a nil Batches, which is empty.
type Batches struct {
	waiting         table.Index[waiterKey]
	queueCounts     table.Map[string, BatchCounts]
	pinnedQueues    table.Map[string, struct{}] // keys of the queues for pinned task runs, ordered by worker
	leaders         table.Index[memberKey]      // leaders of the queues, ordered by queue
	members         table.Index[memberKey]      // task runs in running batches, ordered by batch
	runningPerGroup table.Map[string, int]      // number of running batches in each group
}

// NewBatches returns an empty Batches. Unlike a nil Batches, it can be changed.
func NewBatches() *Batches {
	return &Batches{
		table.NewIndex(lessWaiter), table.New[string, BatchCounts](), table.New[string, struct{}](), table.NewIndex(lessMember), table.NewIndex(lessMember), table.New[string, int](),
	}
}

// Empty returns true if no task run waits for a batch and no batch is running.
func (b *Batches) Empty() bool { return b == nil || b.waiting.Len()+b.members.Len() == 0 }

// Clone returns a copy.
func (b *Batches) Clone() *Batches {
	if b == nil {
		return nil
	}
	return &Batches{b.waiting.Clone(), b.queueCounts.Clone(), b.pinnedQueues.Clone(), b.leaders.Clone(), b.members.Clone(), b.runningPerGroup.Clone()}
}

// AddWaiter adds a task run to its queue if by is 1, and removes it if by is -1. To remove it, pass the same value that
// was added.
func (b *Batches) AddWaiter(w BatchWaiter, by int) {
	key := w.Key()
	n, _ := b.queueCounts.Get(key)
	n.Waiters, n.Bytes = n.Waiters+by, n.Bytes+int64(by)*w.Bytes
	if w.TimedOut {
		n.TimedOut += by
	}
	if k := (waiterKey{key, w.QueuePosition}); by > 0 {
		b.waiting.Set(k)
	} else {
		b.waiting.Delete(k)
	}
	if k := (memberKey{key, w.ID}); by > 0 && w.Leads {
		b.leaders.Set(k)
	} else {
		b.leaders.Delete(k)
	}
	at := w.Worker + "\n" + key
	if n.Waiters > 0 {
		b.queueCounts.Set(key, n)
		if w.Worker != "" {
			b.pinnedQueues.Set(at, struct{}{})
		}
	} else {
		b.queueCounts.Delete(key)
		b.pinnedQueues.Delete(at)
	}
}

// Count returns the number and the total size of the task runs in a queue.
func (b *Batches) Count(of BatchQueue) BatchCounts {
	if b == nil {
		return BatchCounts{}
	}
	n, _ := b.queueCounts.Get(of.Key())
	return n
}

// EachWaiter calls visit with the IDs of the task runs in a batch queue, in the order in which they are served. It
// stops when visit returns false.
func (b *Batches) EachWaiter(of BatchQueue, visit func(id string) bool) {
	if b == nil {
		return
	}
	key := of.Key()
	b.waiting.Ascend(waiterKey{key, QueuePosition{Priority: 1 << 30}}, func(k waiterKey) bool { return k.queue == key && visit(k.ID) })
}

// QueuesOfGroup returns all queues of a group.
func (b *Batches) QueuesOfGroup(group string) (out []BatchQueue) {
	if b == nil {
		return nil
	}
	b.queueCounts.Ascend(group+"\n", func(name string, _ BatchCounts) bool {
		of := ParseBatchQueue(name)
		if of.Group == group {
			out = append(out, of)
		}
		return of.Group == group
	})
	return out
}

// QueuesForWorker returns the queues of task runs that are pinned to a worker.
func (b *Batches) QueuesForWorker(worker string) (out []BatchQueue) {
	if b == nil {
		return nil
	}
	b.pinnedQueues.Ascend(worker+"\n", func(name string, _ struct{}) bool {
		key, ours := strings.CutPrefix(name, worker+"\n")
		if ours {
			out = append(out, ParseBatchQueue(key))
		}
		return ours
	})
	return out
}

// EachQueue calls visit with each queue and the counts of its task runs, until visit returns false.
func (b *Batches) EachQueue(visit func(BatchQueue, BatchCounts) bool) {
	if b == nil {
		return
	}
	b.queueCounts.Scan(func(name string, n BatchCounts) bool { return visit(ParseBatchQueue(name), n) })
}

// AddMember adds a task run to a running batch if by is 1, and removes it if by is -1. A batch ends when its last
// member is removed.
func (b *Batches) AddMember(group, batch, id string, by int) {
	if by < 0 {
		b.members.Delete(memberKey{batch, id})
	}
	if !b.IsRunning(batch) {
		if n := b.Running(group) + by; n > 0 {
			b.runningPerGroup.Set(group, n)
		} else {
			b.runningPerGroup.Delete(group)
		}
	}
	if by > 0 {
		b.members.Set(memberKey{batch, id})
	}
}

// Running returns the number of running batches of a group.
func (b *Batches) Running(group string) int {
	if b == nil {
		return 0
	}
	n, _ := b.runningPerGroup.Get(group)
	return n
}

// IsRunning reports whether a worker still holds task runs of a batch.
func (b *Batches) IsRunning(batch string) bool {
	if b == nil {
		return false
	}
	_, ok := firstOtherMember(b.members, batch, "")
	return ok
}

// Members returns the IDs of all members of a batch.
func (b *Batches) Members(batch string) (out []string) {
	if b == nil {
		return nil
	}
	b.members.Ascend(memberKey{group: batch}, func(k memberKey) bool {
		if k.group == batch {
			out = append(out, k.id)
		}
		return k.group == batch
	})
	return out
}

// Leader returns the ID of the task run that leads the next batch of a queue: the scheduler looks for a worker only for
// this task run, and the others follow it. Leader ignores the task run with the ID other. So callers can find an
// earlier leader after they have chosen a new one.
func (b *Batches) Leader(of BatchQueue, other string) (found string, ok bool) {
	if b == nil {
		return "", false
	}
	return firstOtherMember(b.leaders, of.Key(), other)
}

func firstOtherMember(all table.Index[memberKey], of, excludedID string) (found string, ok bool) {
	all.Ascend(memberKey{group: of}, func(k memberKey) bool {
		if k.group == of && k.id != excludedID {
			found, ok = k.id, true
		}
		return k.group == of && !ok
	})
	return found, ok
}

// Equal reports whether b and o contain the same task runs and batches.
func (b *Batches) Equal(o *Batches) bool {
	if b.Empty() || o.Empty() {
		return b.Empty() && o.Empty()
	}
	return slices.Equal(b.waiting.Items(), o.waiting.Items()) && slices.Equal(b.members.Items(), o.members.Items()) && slices.Equal(b.leaders.Items(), o.leaders.Items()) &&
		slices.Equal(b.queueCounts.Keys(), o.queueCounts.Keys()) && slices.Equal(b.queueCounts.Values(), o.queueCounts.Values()) && slices.Equal(b.pinnedQueues.Keys(), o.pinnedQueues.Keys()) &&
		slices.Equal(b.runningPerGroup.Keys(), o.runningPerGroup.Keys()) && slices.Equal(b.runningPerGroup.Values(), o.runningPerGroup.Values())
}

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
