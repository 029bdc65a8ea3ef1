package settings_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// numericFields returns all numeric fields of the settings, so that the tests also cover new ones.
func numericFields(tb testing.TB) (out []protoreflect.FieldDescriptor) {
	tb.Helper()
	fields := (&limpetv1.Settings{}).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Kind() != protoreflect.BoolKind {
			out = append(out, f)
		}
	}
	if len(out) != 12 {
		tb.Fatalf("got %d numeric settings, want 12; add the new one to the tests below", len(out))
	}
	return out
}

func newFieldValue(f protoreflect.FieldDescriptor, n int64) protoreflect.Value {
	if f.Kind() == protoreflect.Int32Kind {
		return protoreflect.ValueOfInt32(int32(n))
	}
	return protoreflect.ValueOfInt64(n)
}

// A setting of 0 is unset. A negative one is rejected, and the error names it.
func TestReadChecksNumbers(t *testing.T) {
	for _, f := range numericFields(t) {
		told := &limpetv1.Settings{}
		told.ProtoReflect().Set(f, newFieldValue(f, 1))
		if s, wrong, _ := settings.Read(told); wrong != "" || s == settings.Default() {
			t.Errorf("%s = 1: got %+v, wrong = %q", f.Name(), s, wrong)
		}
		told.ProtoReflect().Set(f, newFieldValue(f, 0))
		if s, wrong, _ := settings.Read(told); wrong != "" || s != settings.Default() {
			t.Errorf("%s = 0: got %+v, wrong = %q; want the default", f.Name(), s, wrong)
		}
		told.ProtoReflect().Set(f, newFieldValue(f, -7))
		if s, wrong, got := settings.Read(told); wrong != string(f.Name()) || got != -7 || s != (settings.Settings{}) {
			t.Errorf("%s = -7: got wrong = %q with value %d, and settings %+v", f.Name(), wrong, got, s)
		}
	}
}

func TestReadAllSettings(t *testing.T) {
	got, wrong, _ := settings.Read(&limpetv1.Settings{
		SoftPatience: 1, ScheduleTimeout: 2, ExecutionTimeout: 3, DeliveryTimeout: 4, MaxRequeues: 5,
		RetentionAge: 6, RetentionRuns: 7, CancelChildren: true, MaxLiveRuns: 8, MaxLiveBytes: 9,
		MaxStoredBytes: 10, EraseWithin: 11, SmallestDisk: 12, IsDiskNearlyFull: true,
	})
	want := settings.Settings{
		SoftPatience: 1, ScheduleTimeout: 2, ExecutionTimeout: 3, DeliveryTimeout: 4, MaxRequeues: 5,
		RetentionAge: 6, RetentionRuns: 7, CancelChildren: true, MaxLiveRuns: 8, MaxLiveBytes: 9,
		Disk: settings.Disk{MaxStoredBytes: 10, EraseWithin: 11, SmallestDisk: 12, IsDiskNearlyFull: true},
	}
	if got != want || wrong != "" {
		t.Errorf("got settings %+v, want %+v; wrong = %q", got, want, wrong)
	}
	if got.LiveRuns() != 8 || got.LiveBytes() != 9 {
		t.Errorf("got limits of %d runs and %d bytes, want 8 and 9", got.LiveRuns(), got.LiveBytes())
	}
	// Snapshots must preserve all settings.
	var read settings.Settings
	if err := codec.Decode(codec.Encode(nil, &want), &read); err != nil || read != want {
		t.Errorf("after encoding and decoding: got %+v, want %+v (%v)", read, want, err)
	}
}

// The defaults are documented, and clusters depend on them.
func TestDefaults(t *testing.T) {
	got, _, _ := settings.Read(nil)
	want := settings.Settings{
		SoftPatience: 500 * time.Millisecond, ScheduleTimeout: 5 * time.Minute, ExecutionTimeout: time.Minute,
		DeliveryTimeout: 30 * time.Second, MaxRequeues: 10, RetentionAge: 10 * time.Minute, RetentionRuns: 5000,
	}
	if got != want || settings.Default() != want {
		t.Errorf("got default settings %+v, want %+v", got, want)
	}
	if got.LiveRuns() != 2_000_000 || got.LiveBytes() != 4<<30 {
		t.Errorf("got limits of %d runs and %d bytes, want 2,000,000 and 4 GiB", got.LiveRuns(), got.LiveBytes())
	}
}

func TestLimitsOfStoredState(t *testing.T) {
	const gib = 1 << 30
	for name, c := range map[string]struct {
		liveBytes      int64
		disk           settings.Disk
		memory, stored int
	}{
		"a third of the disk":       {2 * gib, settings.Disk{SmallestDisk: 90 * gib}, gib, 30 * gib},
		"an unknown disk":           {2 * gib, settings.Disk{}, gib, gib},
		"a small disk":              {2 * gib, settings.Disk{SmallestDisk: gib}, gib, gib},
		"a limit from the operator": {2 * gib, settings.Disk{SmallestDisk: 90 * gib, MaxStoredBytes: 5}, gib, 5},
		"much memory":               {settings.ForMemory(64 * gib), settings.Disk{}, 2 * gib, 2 * gib},
		"much memory that is set":   {32 * gib, settings.Disk{}, 16 * gib, 16 * gib},
	} {
		s := settings.Settings{MaxLiveBytes: c.liveBytes, Disk: c.disk}
		if s.StoredMemory() != c.memory || s.StoredBytes() != c.stored {
			t.Errorf("%s: got %d bytes of memory and %d in all, want %d and %d", name, s.StoredMemory(), s.StoredBytes(), c.memory, c.stored)
		}
	}
}
