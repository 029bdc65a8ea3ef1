// Package settings defines the replicated settings of a cluster and their defaults.
package settings

import (
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Settings are the replicated settings that the state machine and the scheduler use. All durations are measured in
// cluster time.
type Settings struct {
	// SoftPatience is how long a SOFT task waits for a free slot on its pinned worker before another worker may run it.
	SoftPatience time.Duration
	// ScheduleTimeout limits the time in the queue for tasks without their own timeout.
	ScheduleTimeout time.Duration
	// ExecutionTimeout limits the duration of an attempt for tasks without their own timeout.
	ExecutionTimeout time.Duration
	// DeliveryTimeout is how long a worker may take to report the start of a task run. After that the task run is
	// requeued.
	DeliveryTimeout time.Duration
	// MaxRequeues limits how often a task run is requeued for reasons outside the task, such as a lost worker. After
	// that it fails.
	MaxRequeues int32
	// RetentionAge and RetentionRuns limit the finished runs in the replicated state. A run moves to the history that
	// each node stores on its disk when it is older than RetentionAge, when there are more than RetentionRuns, or when
	// memory is short. It always stays for at least 15 seconds after its end.
	RetentionAge  time.Duration
	RetentionRuns int32
	// CancelChildren makes the cancellation of a task run also cancel the runs that it started.
	CancelChildren bool
	// MaxLiveRuns limits the unfinished runs. 0 means DefaultMaxLiveRuns.
	MaxLiveRuns int64
	// MaxLiveBytes limits the total size of inputs, outputs and metadata of the runs in the state. 0 means
	// DefaultMaxLiveBytes.
	MaxLiveBytes int64

	Disk
}

// Disk contains the settings for stored state on disk. They are all zero below level 9.
type Disk struct {
	// MaxStoredBytes limits the size of all stored keys. If it is 0, the limit follows SmallestDisk.
	MaxStoredBytes int64
	// EraseWithin is the time within which deleted state leaves the files of a running node. 0 means DefaultEraseWithin.
	EraseWithin time.Duration
	// SmallestDisk is the size of the smallest disk of all nodes in bytes, or 0 if it is unknown. IsDiskNearlyFull is true while a
	// node has little free space. The leader sets both.
	SmallestDisk     int64
	IsDiskNearlyFull bool
}

// DefaultEraseWithin is the default and the maximum of EraseWithin.
const DefaultEraseWithin = 72 * time.Hour

// ErasureDeadline returns the time within which deleted state leaves the files of a running node.
func (s *Settings) ErasureDeadline() time.Duration {
	return time.Duration(positiveOrDefault(int64(s.EraseWithin), int64(DefaultEraseWithin)))
}

// DefaultMaxLiveRuns is the number of unfinished runs that a node with 8 GiB of memory can hold, with payloads of about
// 1 KiB. The state stores this default as 0, because older builds don't know the setting.
const DefaultMaxLiveRuns = 2_000_000

// DefaultMaxLiveBytes is the default for MaxLiveBytes. The state stores it as 0 too.
const DefaultMaxLiveBytes = 4 << 30

// Default returns the settings of a new cluster.
func Default() Settings {
	return Settings{
		SoftPatience:     500 * time.Millisecond,
		ScheduleTimeout:  5 * time.Minute,
		ExecutionTimeout: time.Minute,
		DeliveryTimeout:  30 * time.Second,
		MaxRequeues:      10,
		RetentionAge:     10 * time.Minute,
		RetentionRuns:    5000,
	}
}

// Fields implements codec.Object.
func (s *Settings) Fields(c *codec.Codec) {
	codec.Num(c, 1, &s.SoftPatience)
	codec.Num(c, 2, &s.ScheduleTimeout)
	codec.Num(c, 3, &s.ExecutionTimeout)
	codec.Num(c, 4, &s.DeliveryTimeout)
	codec.Num(c, 5, &s.MaxRequeues)
	codec.Num(c, 6, &s.RetentionAge)
	codec.Num(c, 7, &s.RetentionRuns)
	codec.Flag(c, 8, &s.CancelChildren)
	codec.Num(c, 9, &s.MaxLiveRuns)
	codec.Num(c, 10, &s.MaxLiveBytes)
	codec.Num(c, 11, &s.MaxStoredBytes)
	codec.Num(c, 12, &s.EraseWithin)
	codec.Num(c, 13, &s.SmallestDisk)
	codec.Flag(c, 14, &s.IsDiskNearlyFull)
}

// Read converts the settings in a command. Fields that are 0 get their default. If a field is negative, wrong is its
// name, and got is its value. Otherwise, wrong is empty.
func Read(p *limpetv1.Settings) (s Settings, wrong string, got int64) {
	s = Default()
	for _, f := range []struct {
		name string
		got  int64
		set  func(int64)
	}{
		{"soft_patience", p.GetSoftPatience(), func(v int64) { s.SoftPatience = time.Duration(v) }},
		{"schedule_timeout", p.GetScheduleTimeout(), func(v int64) { s.ScheduleTimeout = time.Duration(v) }},
		{"execution_timeout", p.GetExecutionTimeout(), func(v int64) { s.ExecutionTimeout = time.Duration(v) }},
		{"delivery_timeout", p.GetDeliveryTimeout(), func(v int64) { s.DeliveryTimeout = time.Duration(v) }},
		{"max_requeues", int64(p.GetMaxRequeues()), func(v int64) { s.MaxRequeues = int32(v) }},
		{"retention_age", p.GetRetentionAge(), func(v int64) { s.RetentionAge = time.Duration(v) }},
		{"retention_runs", int64(p.GetRetentionRuns()), func(v int64) { s.RetentionRuns = int32(v) }},
		{"max_live_runs", p.GetMaxLiveRuns(), func(v int64) { s.MaxLiveRuns = v }},
		{"max_live_bytes", p.GetMaxLiveBytes(), func(v int64) { s.MaxLiveBytes = v }},
		{"max_stored_bytes", p.GetMaxStoredBytes(), func(v int64) { s.MaxStoredBytes = v }},
		{"erase_within", p.GetEraseWithin(), func(v int64) { s.EraseWithin = time.Duration(v) }},
		{"smallest_disk", p.GetSmallestDisk(), func(v int64) { s.SmallestDisk = v }},
	} {
		switch {
		case f.got < 0:
			return Settings{}, f.name, f.got
		case f.got > 0:
			f.set(f.got)
		}
	}
	s.CancelChildren, s.IsDiskNearlyFull = p.GetCancelChildren(), p.GetIsDiskNearlyFull()
	return s, "", 0
}

// LiveRuns returns the maximum number of unfinished runs.
func (s *Settings) LiveRuns() int { return int(positiveOrDefault(s.MaxLiveRuns, DefaultMaxLiveRuns)) }

// LiveBytes returns the maximum total size of inputs, outputs and metadata, in bytes.
func (s *Settings) LiveBytes() int {
	return int(positiveOrDefault(s.MaxLiveBytes, DefaultMaxLiveBytes))
}

// StoredMemory returns the maximum size of all stored keys in memory, in bytes. Unless an operator has set MaxLiveBytes, it is
// at most 2 GiB, because each snapshot and each restart reads that much.
func (s *Settings) StoredMemory() int {
	if Automatic(s.MaxLiveBytes) {
		return min(s.LiveBytes()/2, 2<<30)
	}
	return s.LiveBytes() / 2
}

// StoredBytes returns the maximum size of all stored keys, in bytes. By default, it is a third of the smallest disk, because a
// node needs room for its old values beside received ones, and for the log. The default is never lower than before level 9.
func (s *Settings) StoredBytes() int {
	return int(positiveOrDefault(s.MaxStoredBytes, max(int64(s.StoredMemory()), s.SmallestDisk/3)))
}

func positiveOrDefault(n, otherwise int64) int64 {
	if n > 0 {
		return n
	}
	return otherwise
}

// Message returns the settings in the form that commands use. [Read] is the inverse.
func (s *Settings) Message() *limpetv1.Settings {
	return &limpetv1.Settings{
		SoftPatience: int64(s.SoftPatience), ScheduleTimeout: int64(s.ScheduleTimeout), ExecutionTimeout: int64(s.ExecutionTimeout),
		DeliveryTimeout: int64(s.DeliveryTimeout), MaxRequeues: s.MaxRequeues, RetentionAge: int64(s.RetentionAge), RetentionRuns: s.RetentionRuns,
		CancelChildren: s.CancelChildren, MaxLiveRuns: s.MaxLiveRuns, MaxLiveBytes: s.MaxLiveBytes,
		MaxStoredBytes: s.MaxStoredBytes, EraseWithin: int64(s.EraseWithin), SmallestDisk: s.SmallestDisk, IsDiskNearlyFull: s.IsDiskNearlyFull,
	}
}

// Complete returns a copy of a command that has a value for every setting: the new value for the fields in c.Changed,
// and the current value for all others.
func (s *Settings) Complete(c *limpetv1.PutSettings) *limpetv1.PutSettings {
	all := s.Message()
	from, to := c.GetSettings().ProtoReflect(), all.ProtoReflect()
	for _, name := range c.GetChanged() {
		f := to.Descriptor().Fields().ByName(protoreflect.Name(name))
		if f == nil {
			continue // a newer build has added the field
		}
		to.Clear(f)
		if from.Has(f) {
			to.Set(f, from.Get(f))
		}
	}
	return &limpetv1.PutSettings{Settings: all}
}
