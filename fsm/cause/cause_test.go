package cause

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// The numbers are stored in logs and snapshots, so they must not change. Causes that a command may contain have the
// same number in the API.
func TestLeaseNumbers(t *testing.T) {
	causes := []Lease{
		LeaseNone, Registered, StreamEnded, NodeGone, Silent, SilentAfterStream, NoStream,
		ProcessGone, ProcessExited, Unsubscribed, StateGone, Drained, DrainDeadline, DrainDeadline + 1,
	}
	for i, name := range strings.Fields(`NONE REGISTERED STREAM_ENDED NODE_GONE SILENT SILENT_AFTER_STREAM NO_STREAM
		PROCESS_GONE PROCESS_EXITED UNSUBSCRIBED STATE_GONE DRAINED DRAIN_DEADLINE UNKNOWN`) {
		if c := causes[i]; c != Lease(i) || c.String() != name {
			t.Errorf("cause %d: got %s with number %d, want %s", i, c, c, name)
		}
		if wire := limpetv1.LeaseCause_name[int32(i)]; i > 0 && wire != "" && wire != "LEASE_CAUSE_"+name {
			t.Errorf("cause %s: name in the API is %s", name, wire)
		}
	}
	for c := LeaseNone; c <= DrainDeadline; c++ {
		if want := c == Silent || c == SilentAfterStream || c == NoStream; c.MissedHeartbeats() != want {
			t.Errorf("%s.MissedHeartbeats() = %t", c, !want)
		}
	}
}

func TestEndNumbers(t *testing.T) {
	for i, c := range []struct {
		cause   End
		name    string
		timeout bool // expected result of IsTimeout
		wished  bool // expected result of CancelledOnPurpose
	}{
		{cause: EndNone, name: "NONE"},
		{cause: TaskFailed, name: "TASK_FAILED"},
		{cause: ExecutionTimeout, name: "EXECUTION_TIMEOUT", timeout: true},
		{cause: ScheduleTimeout, name: "SCHEDULE_TIMEOUT", timeout: true},
		{cause: NotStarted, name: "NOT_STARTED"},
		{cause: LeaseLost, name: "LEASE_LOST"},
		{cause: Requeues, name: "REQUEUES"},
		{cause: PinLost, name: "PIN_LOST"},
		{cause: ConditionBroken, name: "CONDITION_BROKEN"},
		{cause: ConditionCostly, name: "CONDITION_TOO_COSTLY"},
		{cause: CancelRequested, name: "CANCEL_REQUESTED", wished: true},
		{cause: CancelledByWorker, name: "CANCELLED_BY_WORKER", wished: true},
		{cause: CancelCondition, name: "CANCEL_CONDITION", wished: true},
		{cause: ConditionUnmet, name: "CONDITION_UNMET"},
		{cause: ParentEnded, name: "PARENT_ENDED"},
		{cause: SkipCondition, name: "SKIP_CONDITION"},
		{cause: ParentsSkipped, name: "PARENTS_SKIPPED"},
		{cause: NotNeeded, name: "NOT_NEEDED"},
		{cause: LimitKeyBroken, name: "LIMIT_KEY_BROKEN"},
		{cause: LimitReached, name: "LIMIT_REACHED"},
		{cause: DisplacedByLimit, name: "DISPLACED_BY_LIMIT"},
		{cause: RateBroken, name: "RATE_LIMIT_BROKEN"},
		{cause: QueueTTLOver, name: "QUEUE_TTL"},
		{cause: WorkflowDeleted, name: "WORKFLOW_DELETED"},
		{cause: StateLimit, name: "STATE_LIMIT"},
		{cause: StateChanged, name: "STATE_CHANGED"},
		{cause: KeyLeft, name: "KEY_LEFT"},
		{cause: NoMethod, name: "NO_METHOD"},
		{cause: NoRoom, name: "NO_ROOM"},
		{cause: NoRoom + 1, name: "UNKNOWN"},
	} {
		if c.cause != End(i) || c.cause.String() != c.name {
			t.Errorf("cause %d: got %s with number %d, want %s", i, c.cause, c.cause, c.name)
		}
		if c.cause.IsTimeout() != c.timeout || c.cause.CancelledOnPurpose() != c.wished {
			t.Errorf("%s: IsTimeout() = %t, CancelledOnPurpose() = %t", c.name, c.cause.IsTimeout(), c.cause.CancelledOnPurpose())
		}
	}
}

func TestStartNumbers(t *testing.T) {
	for i, want := range []string{0: "NONE", Started: "STARTED", Unserved: "UNSERVED", Filtered: "FILTERED", Withheld: "WITHHELD", KeyTaken: "KEY_TAKEN", NoKey: "NO_KEY", NoScope: "NO_SCOPE", OtherScope: "OTHER_SCOPE", NoMatch: "NO_MATCH", FilterBroken: "FILTER_BROKEN", Dropped: "DROPPED", NoStickyKey: "NO_STICKY_KEY", NoWorker: "NO_WORKER", 14: "UNKNOWN"} {
		if got := Start(i).String(); got != want {
			t.Errorf("Start(%d) is %s, want %s", i, got, want)
		}
		if got, want := Start(i).Intended(), strings.Contains("STARTED OTHER_SCOPE NO_MATCH DROPPED", want); got != want {
			t.Errorf("%s.Intended() = %t", Start(i), got)
		}
		if got := ParseStart(want); got != Start(i%14) {
			t.Errorf("ParseStart(%s) = %s", want, got)
		}
	}
}
