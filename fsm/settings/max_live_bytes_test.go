package settings

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestCompleteKeepsOtherSettings(t *testing.T) {
	all := limpetv1.Settings{}
	fields := all.ProtoReflect().Descriptor().Fields()
	have := Settings{
		SoftPatience: 1, ScheduleTimeout: 2, ExecutionTimeout: 3, DeliveryTimeout: 4, MaxRequeues: 5, RetentionAge: 6, RetentionRuns: 7,
		CancelChildren: true, MaxLiveRuns: 8, MaxLiveBytes: 9,
		Disk: Disk{MaxStoredBytes: 10, EraseWithin: 11, SmallestDisk: 12, IsDiskNearlyFull: true},
	}
	if got, wrong, _ := Read(have.Message()); got != have || wrong != "" {
		t.Errorf("Read(Message()) of %+v = %+v, %s", have, got, wrong)
	}
	for i := range fields.Len() {
		if !have.Message().ProtoReflect().Has(fields.Get(i)) {
			t.Errorf("%s is missing from the message", fields.Get(i).Name())
		}
	}
	got := have.Complete(&limpetv1.PutSettings{
		Settings: &limpetv1.Settings{SoftPatience: int64(time.Second), RetentionRuns: 99, MaxLiveBytes: 1 << 30},
		Changed:  []string{"soft_patience", "cancel_children", "max_live_bytes", "unknown"},
	})
	want := have.Message()
	want.SoftPatience, want.CancelChildren, want.MaxLiveBytes = int64(time.Second), false, 1<<30
	if !proto.Equal(got, &limpetv1.PutSettings{Settings: want}) {
		t.Errorf("got command %v, want %v", got, want)
	}
}

func TestAutomaticMaxLiveBytes(t *testing.T) {
	for _, c := range []struct {
		bytes     int64
		automatic bool
	}{{0, true}, {DefaultMaxLiveBytes, true}, {1 << 30, false}, {1<<30 + 1, true}, {9_999_999, false}, {1 << 20, false}} {
		if got := Automatic(c.bytes); got != c.automatic {
			t.Errorf("Automatic(%d) = %v", c.bytes, got)
		}
		if got := Chosen(c.bytes); c.bytes > 0 && (Automatic(got) || c.bytes-got > 2) || !c.automatic && got != c.bytes {
			t.Errorf("Chosen(%d) = %d", c.bytes, got)
		}
	}
	const gib = 1 << 30
	for memory, want := range map[uint64]int64{0: 16 * mib, 256 * mib: 76 * mib, gib: 384 * mib, 16 * gib: 6528 * mib} {
		if got := ForMemory(memory); got != want+automaticMark || !Automatic(got) {
			t.Errorf("ForMemory(%d MiB) = %d, want %d MiB and the mark", memory/mib, got, want/mib)
		}
	}
}
