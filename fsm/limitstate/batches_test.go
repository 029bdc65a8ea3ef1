package limitstate_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

func newBatchWaiter(group, worker, id string, priority int32, seq uint64) limitstate.BatchWaiter {
	return limitstate.BatchWaiter{BatchQueue: limitstate.BatchQueue{Group: group, Worker: worker}, QueuePosition: limitstate.QueuePosition{Priority: priority, Seq: seq, ID: id}, Bytes: 10, TimedOut: seq == 1, Leads: seq == 1}
}

func TestQueueIsSortedByPriorityThenAge(t *testing.T) {
	b := limitstate.NewBatches()
	all := []limitstate.BatchWaiter{newBatchWaiter("g", "", "a", 1, 1), newBatchWaiter("g", "", "b", 1, 2), newBatchWaiter("g", "", "c", 3, 3), newBatchWaiter("g", "w", "d", 1, 4), newBatchWaiter("h\n", "w", "e", 1, 5)}
	all[3].Labels = "/1f"
	for _, w := range all {
		b.AddWaiter(w, 1)
	}
	before := b.Clone()
	var order []string
	b.EachWaiter(all[0].BatchQueue, func(id string) bool {
		order = append(order, id)
		return len(order) < 2
	})
	if !slices.Equal(order, []string{"c", "a"}) {
		t.Errorf("got %v as the first two, want c and a", order)
	}
	if n := b.Count(all[0].BatchQueue); n != (limitstate.BatchCounts{Waiters: 3, TimedOut: 1, Bytes: 30}) {
		t.Errorf("got counts %+v, want 3 waiters, 1 timed out, 30 bytes", n)
	}
	if id, ok := b.Leader(all[0].BatchQueue, ""); id != "a" || !ok {
		t.Errorf("got leader %q, want a", id)
	}
	if _, ok := b.Leader(all[0].BatchQueue, "a"); ok {
		t.Error("got a second leader, want only a")
	}
	if of := b.QueuesOfGroup("g"); !slices.Equal(of, []limitstate.BatchQueue{all[0].BatchQueue, all[3].BatchQueue}) {
		t.Errorf("got queues %q for group g", of)
	}
	if at := b.QueuesForWorker("w"); !slices.Equal(at, []limitstate.BatchQueue{all[3].BatchQueue, all[4].BatchQueue}) {
		t.Errorf("got queues %q for worker w", at)
	}
	for _, w := range all {
		b.AddWaiter(w, -1)
	}
	if !b.Empty() || before.Empty() || before.Equal(b) || !b.Equal(nil) {
		t.Error("removed waiters are still there, or are missing in the clone")
	}
	if n := len(b.QueuesOfGroup("g")) + len(b.QueuesForWorker("w")); n != 0 {
		t.Errorf("got %d queues after all waiters were removed, want none", n)
	}
}

func TestBatchRunsUntilItsLastMemberEnds(t *testing.T) {
	b := limitstate.NewBatches()
	for _, m := range [][2]string{{"1", "a"}, {"1", "b"}, {"2", "c"}} {
		b.AddMember("g", m[0], m[1], 1)
	}
	for _, c := range []struct {
		batch, id string
		want      int
	}{{"1", "a", 2}, {"1", "b", 1}, {"2", "c", 0}} {
		if b.AddMember("g", c.batch, c.id, -1); b.Running("g") != c.want {
			t.Errorf("after the end of %s: got %d running batches, want %d", c.id, b.Running("g"), c.want)
		}
	}
	fresh := limitstate.NewBatches()
	if !b.Empty() {
		t.Error("not empty after all members have ended")
	}
	b.AddWaiter(newBatchWaiter("g", "", "a", 1, 1), 1)
	fresh.AddWaiter(newBatchWaiter("g", "", "a", 1, 1), 1)
	if !b.Equal(fresh) {
		t.Error("a group whose batches have ended differs from a new group")
	}
	var none *limitstate.Batches
	if none.IsRunning("1") || none.Running("g") != 0 || none.Clone() != nil {
		t.Error("a nil value is not empty")
	}
}

// describeBatches calls all methods that read a Batches, for the queues in lines and for the batches 1 and 2, and
// returns their results as text.
func describeBatches(b *limitstate.Batches, lines []limitstate.BatchQueue) (out []string) {
	for _, at := range lines {
		var ids []string
		b.EachWaiter(at, func(id string) bool {
			ids = append(ids, id)
			return true
		})
		leader, leads := b.Leader(at, "")
		out = append(out, fmt.Sprintf("%s%v %v %q %t", at.Group, ids, b.Count(at), leader, leads))
	}
	b.EachQueue(func(at limitstate.BatchQueue, n limitstate.BatchCounts) bool {
		out = append(out, fmt.Sprint(at.Group, n.Waiters))
		return at.Group != "b"
	})
	return append(out, fmt.Sprint(b.Members("1"), b.Members("2"), b.IsRunning("1"), b.IsRunning("2")))
}

func TestQueuesAndBatchesAreSeparate(t *testing.T) {
	b := limitstate.NewBatches()
	at := []limitstate.BatchQueue{{Group: "a"}, {Group: "b", Labels: "l"}, {Group: "c", Worker: "w"}, {Group: "d"}}
	for i, w := range []limitstate.BatchWaiter{
		{BatchQueue: at[0], QueuePosition: limitstate.QueuePosition{Seq: 2, ID: "y"}},
		{BatchQueue: at[0], QueuePosition: limitstate.QueuePosition{Seq: 2, ID: "x"}},
		{BatchQueue: at[0], QueuePosition: limitstate.QueuePosition{Priority: -1, Seq: 1, ID: "z"}},
		{BatchQueue: at[1], QueuePosition: limitstate.QueuePosition{Priority: 9, ID: "v"}, Leads: true},
		{BatchQueue: at[1], QueuePosition: limitstate.QueuePosition{Priority: 9, Seq: 1, ID: "u"}, Leads: true},
		{BatchQueue: at[2], QueuePosition: limitstate.QueuePosition{ID: "t"}, TimedOut: true},
	} {
		w.Bytes = int64(i)
		b.AddWaiter(w, 1)
	}
	for _, m := range []string{"n", "m"} {
		b.AddMember("g", "1", m, 1)
	}
	want := []string{`a[x y z] {3 0 3} "" false`, `b[v u] {2 0 7} "u" true`, `c[t] {1 1 5} "" false`, `d[] {0 0 0} "" false`, "a3", "b2", "[m n] [] true false"}
	if got := describeBatches(b, at); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if id, ok := b.Leader(at[1], "u"); id != "v" || !ok {
		t.Errorf("got second leader %q, %t; want v", id, ok)
	}
	empty := []string{`a[] {0 0 0} "" false`, "[] [] false false"}
	if got := describeBatches(nil, at[:1]); !slices.Equal(got, empty) || b.QueuesOfGroup("d") != nil || (*limitstate.Batches)(nil).QueuesOfGroup("a") != nil || (*limitstate.Batches)(nil).QueuesForWorker("w") != nil {
		t.Errorf("got %q from a nil value", got)
	}
}

func TestQueueExistsUntilItsLastWaiterIsRemoved(t *testing.T) {
	b := limitstate.NewBatches()
	first, second := newBatchWaiter("g", "w", "a", 1, 1), newBatchWaiter("g", "w", "b", 1, 2)
	b.AddWaiter(first, 1)
	b.AddWaiter(second, 1)
	b.AddWaiter(first, -1)
	if _, leads := b.Leader(first.BatchQueue, ""); leads || !slices.Equal(b.QueuesForWorker("w"), []limitstate.BatchQueue{first.BatchQueue}) || b.Count(first.BatchQueue) != (limitstate.BatchCounts{Waiters: 1, Bytes: 10}) {
		t.Errorf("after the first waiter was removed: got counts %+v, leader %t, queues of the worker %q", b.Count(first.BatchQueue), leads, b.QueuesForWorker("w"))
	}
}

func TestEqualFindsEachDifference(t *testing.T) {
	made := func(change func(b *limitstate.Batches, w *limitstate.BatchWaiter)) *limitstate.Batches {
		b := limitstate.NewBatches()
		w := newBatchWaiter("g", "w", "a", 1, 1)
		if change != nil {
			change(b, &w)
		}
		b.AddWaiter(w, 1)
		b.AddMember("g", "1", "m", 1)
		return b
	}
	for name, change := range map[string]func(b *limitstate.Batches, w *limitstate.BatchWaiter){
		"priority":  func(_ *limitstate.Batches, w *limitstate.BatchWaiter) { w.Priority = 2 },
		"queue":     func(_ *limitstate.Batches, w *limitstate.BatchWaiter) { w.Labels = "l" },
		"bytes":     func(_ *limitstate.Batches, w *limitstate.BatchWaiter) { w.Bytes++ },
		"timed out": func(_ *limitstate.Batches, w *limitstate.BatchWaiter) { w.TimedOut = false },
		"leads":     func(_ *limitstate.Batches, w *limitstate.BatchWaiter) { w.Leads = false },
		"a member":  func(b *limitstate.Batches, _ *limitstate.BatchWaiter) { b.AddMember("g", "1", "n", 1) },
		"a batch":   func(b *limitstate.Batches, _ *limitstate.BatchWaiter) { b.AddMember("g", "2", "m", 1) },
		"a group":   func(b *limitstate.Batches, _ *limitstate.BatchWaiter) { b.AddMember("h", "1", "m", 1) },
	} {
		if a, b := made(nil), made(change); a.Equal(b) || b.Equal(a) || !b.Equal(b.Clone()) || !b.Equal(made(change)) {
			t.Errorf("%s: got equal %t for different values, and %t for the same", name, a.Equal(b), b.Equal(made(change)))
		}
	}
	if one := made(nil); one.Equal(nil) || (*limitstate.Batches)(nil).Equal(one) || !limitstate.NewBatches().Equal(nil) {
		t.Error("a nil value must equal an empty one, and no other")
	}
}

func TestBatchMemberIsDecodedUnchanged(t *testing.T) {
	want := limitstate.BatchMember{Group: "g", Bytes: 1, WaitsUntil: 2, Leads: true, Batch: "b", Size: 3, SharesSlots: true}
	var got limitstate.BatchMember
	if err := codec.Decode(codec.Encode(nil, &want), &got); err != nil || got != want {
		t.Errorf("got %+v, want %+v (%v)", got, want, err)
	}
}
