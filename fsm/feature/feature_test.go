package feature

import "testing"

// Nodes of a release apply the rules of its levels. If a feature moved to another level, they would compute other states
// than this build, or stop at a command that they don't know. The golden logs don't use every feature.
func TestReleasedFeaturesKeepTheirLevel(t *testing.T) {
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
	} {
		for _, f := range features {
			if f.Level() != level {
				t.Errorf("%s: got level %d, want %d", f, f.Level(), level)
			}
		}
	}
}
