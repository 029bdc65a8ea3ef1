package feature

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// Nodes of a release apply the rules of its levels. If a feature moved to another level, they would compute other states
// than this build, or stop at a command that they don't know. The same applies to a new feature at a released level.
// The golden logs don't use every feature.
func TestReleasedFeaturesKeepTheirLevel(t *testing.T) {
	table, err := os.ReadFile("feature.go")
	if err != nil {
		t.Fatal(err)
	}
	for level, features := range map[int][]Feature{
		5: {
			Levels, ReasonCodes, FullWaitReasons, WorkerHistory, Tenants, TenantShares, TokenRecords,
			TokenRevocation, TokenRoles, KeyRetirement, Schedules, EventFilters, Webhooks, AwaitedEventsWhenFull,
			IdempotencyKeys, ConcurrencyLimits, SharedConcurrencyLimits, RateLimits, BatchTasks, Restore,
		},
		6: {
			SnapshotFormat2, DurableTasks, Cleanup, RestartOnLost, WorkflowPause, DeleteWithRuns, CaseSensitiveNames,
			RetryAfter, DeliveryRecords, WokenRuns, SteadySleepTimers, ShortTimeoutReasons, ExpressionFaults,
			ExactNumbers, KeyRelease, KeyTakeover, RateLimitResume, RateQueueSkipping, ExhaustedSchedules,
			LastingCronPause,
		},
		7: {
			ChildKeyCollisions, ContinuedStreams, ScheduleOnLost, EventPriority, AppliedTimeouts, StoppedWorkerReasons,
			ParallelSteps, StoredRefusals, RetakenSteps, RoomForChildren, DurableHolds, EvictedParents,
			LossesSinceProgress, StepStreams, PauseUnlessDraining, Mailboxes, ScopedEventRoom, StickyKeys,
			WorkerVersions, NamedWorkers, ReassignmentLimits, LoanChains, Topics, CallerKeys, RunRetries,
			FewerQueueChecks, TickGaps,
		},
		8: {
			ReturningAncestors, ValueHints, QuotedCallerKeys, CompactCallerKeys, FenceRenewal, GuardedFreeRuns,
			OwnCallsInOrder, ChildrenInDrain, StoredClasses, UnrecordedRuns, SharedMethods, WorkerClasses, NewInstances,
			CallsAtMostOnce, RemovedMethods, StreamedValues, KeyEvents, Tickets, CallTimes, CallTimeoutReasons,
			ImpliedClaims,
		},
		9: {
			SoftRunsInRestarts, RestoredSuspects, ClassesLeaveLostWorkers, FirstCallCursors, Companions,
			ContinuedLeaseClocks, RestoredIdentities, SlowDeliveries, SpentCalls, TimerCallIDs, TimerFailures,
			YieldedTurns, SharedCallLimits, UnrecordedWaitingCalls, UnrecordedWorkers, InterruptedCalls, MethodSteps,
			ValuesOnDisk, ParkedKeys, TimerBacklogs, StoredLists,
		},
		10: {
			StepHistory, ForgottenSteps, KeptCalls, SpentDescendants, TimerOnlyMethods, CrashPauses, DisplacedKeys,
			AwaitedCalls, OrderAfterLoss, Folders, Ports, Resources, FailedLoads, InnerSteps, ListCuts, LargeTurns,
			LongAnswers, LoadsInTriggers, LastCalls,
		},
	} {
		if rows := strings.Count(string(table), fmt.Sprintf("= Feature{%d,", level)); rows != len(features) {
			t.Errorf("level %d has %d features, but was released with %d: add new features to the newest level", level, rows, len(features))
		}
		for _, f := range features {
			if f.Level() != level {
				t.Errorf("%s: got level %d, want %d", f, f.Level(), level)
			}
		}
	}
}
