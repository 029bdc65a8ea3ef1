package sim

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/cluster"
)

// sdkRules describes how a published SDK reacts to failed calls and ended streams. The rules come from its source code
// and from measurements. After a lost connection, all SDKs continue with the same worker id and don't register again.
type sdkRules struct {
	language                compat.SDKS
	assignmentStreamRetries retryPolicy // retries of the stream of assignments
	resultStreamRetries     retryPolicy // retries of the stream of results
	startReportRetries      retryPolicy // retries of the report of a task's start
	endReportRetries        retryPolicy // retries of the report of a task's end
	triggerRetries          retryPolicy
	heartbeatRetries        retryPolicy // retries of heartbeats

	// If reportsFailure is set, the SDK reports a task as failed when it can't report the completion of the task.
	reportsFailure bool
	// If reconnects is set, the SDK opens a new connection after a failed heartbeat.
	reconnects bool
	// maxMissedHeartbeats is the number of consecutive failed heartbeats after which the worker process exits. 0 means no
	// limit.
	maxMissedHeartbeats int
	// If sendsParentWorker is set, triggers of child runs that must use the parent's worker contain the id of this worker.
	sendsParentWorker bool
	// If unsubscribes is set, the SDK unsubscribes the worker before the process ends.
	unsubscribes bool
}

// retryPolicy describes when an SDK repeats a call or opens a stream again.
type retryPolicy struct {
	tries        int           // maximum number of attempts; 0 for no limit
	initial, max time.Duration // the delay doubles from initial to max
	jitter       bool          // use a random delay between 0 and the computed one
	// stableAfter is how long a stream must be open before the SDK counts its attempts from the beginning again.
	stableAfter time.Duration
	fatalCodes  []codes.Code // codes after which the SDK gives up
}

// givesUp reports whether the SDK gives up after this number of attempts. The parameter code is the error code of the
// latest attempt.
func (a retryPolicy) givesUp(tries int, code codes.Code) bool {
	hasNoTriesLeft := a.tries > 0 && tries >= a.tries
	return hasNoTriesLeft || slices.Contains(a.fatalCodes, code)
}

// delay returns the time between attempt number tries and the next attempt.
func (a retryPolicy) delay(w *world, tries int) time.Duration {
	d := a.initial
	for n := 1; n < tries && d < a.max; n++ {
		d *= 2
	}
	if d = min(d, a.max); a.jitter {
		return w.drawDurationBetween(0, d)
	}
	return d
}

const (
	sdkHeartbeatEvery = 4 * time.Second
	heartbeatTimeout  = 5 * time.Second
	sdkCallTimeout    = 30 * time.Second // timeout of all other calls
)

// publishedSDKs returns the rules of each published SDK. The keys are the names of the SDKs in a [Plan].
func publishedSDKs() map[string]sdkRules {
	const ms, s = time.Millisecond, time.Second
	goFatalCodes := []codes.Code{
		codes.Canceled, codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.FailedPrecondition, codes.NotFound, codes.Unimplemented,
	}
	pythonFatalCodes := []codes.Code{codes.Unimplemented, codes.InvalidArgument, codes.AlreadyExists, codes.Unauthenticated, codes.PermissionDenied, codes.NotFound}
	goCalls := retryPolicy{tries: 5, initial: 5 * s, max: 80 * s, jitter: true, fatalCodes: append(slices.Clone(goFatalCodes), codes.Unknown, codes.AlreadyExists)}
	tsCalls := retryPolicy{tries: 8, initial: 100 * ms, max: 12800 * ms}
	pythonCalls := retryPolicy{tries: 20, initial: 500 * ms, max: 10 * s}
	once := retryPolicy{tries: 1}
	return map[string]sdkRules{
		"typescript": {
			language: compat.SDKS_TYPESCRIPT, assignmentStreamRetries: retryPolicy{tries: 20, initial: 5 * s, max: 10 * s, stableAfter: 20 * s}, resultStreamRetries: retryPolicy{initial: 100 * ms, max: 5 * s},
			startReportRetries: tsCalls, endReportRetries: tsCalls, triggerRetries: tsCalls, heartbeatRetries: once, reportsFailure: true, unsubscribes: true,
		},
		"python": {
			language: compat.SDKS_PYTHON, assignmentStreamRetries: retryPolicy{initial: 200 * ms, max: 5 * s}, resultStreamRetries: retryPolicy{initial: 3 * s, max: 3 * s},
			startReportRetries: pythonCalls, endReportRetries: pythonCalls, triggerRetries: retryPolicy{tries: 5, initial: s, max: 8 * s, fatalCodes: pythonFatalCodes}, heartbeatRetries: once, reconnects: true, sendsParentWorker: true, unsubscribes: true,
		},
		"go": {
			language: compat.SDKS_GO, assignmentStreamRetries: retryPolicy{initial: s, max: 30 * s, jitter: true, fatalCodes: goFatalCodes}, resultStreamRetries: retryPolicy{initial: s, max: 30 * s, jitter: true, fatalCodes: goFatalCodes},
			startReportRetries: goCalls, endReportRetries: goCalls, triggerRetries: goCalls, heartbeatRetries: goCalls, sendsParentWorker: true, unsubscribes: true,
		},
		"ruby": {
			language: compat.SDKS_RUBY, assignmentStreamRetries: retryPolicy{tries: 15, initial: s, max: 30 * s, stableAfter: 30 * s}, resultStreamRetries: retryPolicy{initial: 3 * s, max: 3 * s, fatalCodes: []codes.Code{codes.Canceled}},
			startReportRetries: retryPolicy{tries: 5, initial: s, max: 8 * s}, endReportRetries: once, triggerRetries: once, heartbeatRetries: once, reportsFailure: true, maxMissedHeartbeats: 3,
		},
	}
}

// shareOfPlansWithSDKs is the share of scenarios in which some workers or clients use published SDKs. Such a scenario
// takes about a third longer, because each node has a gRPC server.
const shareOfPlansWithSDKs = 0.25

// addSDKs makes some workers and clients use published SDKs, in a part of the scenarios. It uses separate random
// numbers, so that the rest of the plan doesn't depend on it.
func (d randomizer) addSDKs(p *Plan) {
	if !d.chance(shareOfPlansWithSDKs) {
		return
	}
	names := slices.Sorted(maps.Keys(publishedSDKs()))
	for i := range p.Workers {
		if i == 0 || d.chance(0.5) {
			p.Workers[i].SDK = names[d.IntN(len(names))]
		}
	}
	p.SDKClients = map[string]string{}
	for _, host := range []string{"c1", "c2", "c3"} {
		if d.chance(0.6) {
			p.SDKClients[host] = names[d.IntN(len(names))]
		}
	}
	p.Steps = append(p.Steps, Step{At: d.randomDuration(0, p.Length/2), Operation: UseDurableTasks}) // only SDKs use the stream for steps
	p.Steps = append(p.Steps, Step{At: d.randomDuration(time.Second, p.Length/4), Operation: UseBranches})
}

func (p *Plan) usesSDKs() bool {
	return len(p.SDKClients) > 0 || slices.ContainsFunc(p.Workers, func(w WorkerPlan) bool { return w.SDK != "" })
}

// lease returns the settings for leases of workers. SDKs send a heartbeat only every 4 seconds, so scenarios with SDKs
// need the default settings.
func (p *Plan) lease() cluster.LeaseConfig {
	if p.usesSDKs() {
		return cluster.DefaultConfig().Lease
	}
	return cluster.LeaseConfig{TTL: leaseTTL, Grace: leaseGrace}
}
