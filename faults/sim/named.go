package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
)

// Named is a scenario whose faults are fixed and don't depend on the seed.
type Named struct {
	Name  string
	Steps []Step
}

// NamedPlans returns scenarios with faults that are difficult to handle. Some of these faults have broken other
// systems. Each scenario also contains random calls, which depend on the seed.
func NamedPlans() []Named {
	const s = time.Second
	deploys := []Step{
		{At: s, For: 20 * s, Operation: UseLiveClass},
		{At: 6 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w1"}},
		{At: 9 * s, For: 2 * s, Operation: CrashLeader},
	}
	kills := []Step{{For: 20 * s, Operation: TakeMethodSteps}, {At: s, For: 20 * s, Operation: UseStoredClass}, {At: s, For: 20 * s, Operation: KillDuringSteps}}
	for i, worker := range slices.Repeat([]string{"w2", "w3", "w1"}, 3) {
		deploys = append(deploys, Step{At: time.Duration(3+2*i) * s, For: 100 * time.Millisecond, Operation: WorkerCrash, Targets: []string{worker}})
	}
	return slices.Concat(diskPlans(), rareCasePlans(), overloadPlans(), folderPlans(), trafficPlans(), resourcePlans(), []Named{
		{"leader-isolated-with-its-workers", []Step{
			{At: 4 * s, For: 6 * s, Operation: IsolateLeader},
			{At: 4 * s, For: 6 * s, Operation: WorkerCut, Targets: []string{"w1", "n2", "n3"}},
			{At: 4 * s, For: 6 * s, Operation: WorkerCut, Targets: []string{"w2", "n1", "n2"}},
		}},
		{"worker-and-leader-die-together", []Step{
			{At: 5 * s, For: 4 * s, Operation: CrashLeader},
			{At: 5 * s, For: 12 * s, Operation: WorkerCrash, Targets: []string{"w1"}},
			{At: 5 * s, For: 3 * s, Operation: WorkerCrash, Targets: []string{"w2"}},
		}},
		{"node-cut-from-the-leader-and-not-from-its-workers", []Step{
			{At: 4 * s, For: 7 * s, Operation: Split, Targets: []string{"n2"}},
			{At: 13 * s, For: 5 * s, Operation: Split, Targets: []string{"n3"}},
		}},
		{"all-nodes-killed-at-once", []Step{{At: 5 * s, For: 2 * s, Operation: CrashAll}, {At: 14 * s, For: 8 * s, Operation: CrashAll, Keep: true}}},
		{"clocks-an-hour-ahead-and-behind", []Step{
			{At: 4 * s, Operation: ClockJump, Targets: []string{"n1"}, Amount: time.Hour},
			{At: 5 * s, Operation: ClockJump, Targets: []string{"n2"}, Amount: -time.Hour},
			{At: 9 * s, Operation: ClockJump, Targets: []string{"n1"}, Amount: -time.Hour},
			{At: 10 * s, For: 2 * s, Operation: CrashLeader},
			{At: 14 * s, Operation: ClockJump, Targets: []string{"n2"}, Amount: time.Hour},
			{At: 16 * s, Operation: ClockDrift, Targets: []string{"n3"}, Amount: 300 * time.Millisecond},
		}},
		{"zombie-returns", []Step{
			{At: 3 * s, For: 12 * s, Operation: WorkerReplaced, Targets: []string{"w1"}},
			{At: 5 * s, For: 14 * s, Operation: WorkerFreeze, Targets: []string{"w2"}},
		}},
		{"snapshot-for-a-node-far-behind", []Step{
			{At: 2 * s, For: 14 * s, Operation: Crash, Targets: []string{"n3"}},
			{At: 18 * s, For: 2 * s, Operation: CrashLeader},
		}},
		{"election-during-drain", []Step{
			{At: 5 * s, For: 6 * s, Operation: Drain, Targets: []string{"w1"}},
			{At: 5500 * time.Millisecond, For: 4 * s, Operation: IsolateLeader},
			{At: 14 * s, For: 6 * s, Operation: Drain, Targets: []string{"w2"}},
			{At: 14200 * time.Millisecond, Operation: TransferLeader},
		}},
		{"replay-during-election", []Step{
			{At: 8 * s, For: 3 * s, Operation: CrashLeader},
			{At: 8100 * time.Millisecond, Operation: Replay},
			{At: 8500 * time.Millisecond, Operation: Replay},
			{At: 15 * s, For: 3 * s, Operation: IsolateLeader},
			{At: 15500 * time.Millisecond, Operation: Replay},
			{At: 16 * s, Operation: Replay},
		}},
		{"trigger-repeated-after-an-unknown-outcome", []Step{
			{At: 4 * s, For: 3 * s, Operation: OneWay, Targets: []string{"n1"}},
			{At: 4100 * time.Millisecond, Operation: Trigger, Targets: []string{"hard-one"}},
			{At: 8 * s, For: 3 * s, Operation: OneWay, Targets: []string{"n2"}},
			{At: 8100 * time.Millisecond, Operation: Trigger, Targets: []string{"soft-one"}},
			{At: 12 * s, For: 3 * s, Operation: CrashLeader},
			{At: 12001 * time.Millisecond, Operation: Trigger, Targets: []string{"hard"}},
			{At: 17 * s, For: 4 * s, Operation: IsolateLeader},
			{At: 17100 * time.Millisecond, Operation: Trigger, Targets: []string{"soft"}},
		}},
		{"all-nodes-with-new-addresses", []Step{
			{At: 5 * s, For: s, Operation: NewAddresses, Targets: []string{"n1", "n2", "n3"}},
			{At: 15 * s, For: s, Operation: SwapAddresses, Targets: []string{"n1", "n2", "n3"}, Keep: true},
			{At: 25 * s, For: s, Operation: NewAddresses, Targets: []string{"n2", "n3"}},
		}},
		{"runs-start-again-on-another-worker", []Step{
			{At: s, Operation: SetWorkflow, Targets: []string{"hard", "restart"}},
			{At: 2 * s, Operation: Trigger, Targets: []string{"hard"}},
			{At: 3 * s, Operation: Trigger, Targets: []string{"hard"}},
			{At: 3500 * time.Millisecond, Operation: Trigger, Targets: []string{"hard"}},
			{At: 4 * s, For: 14 * s, Operation: WorkerCrash, Targets: []string{"w1"}},
			{At: 19 * s, Operation: Trigger, Targets: []string{"hard"}},
			{At: 19500 * time.Millisecond, Operation: Trigger, Targets: []string{"hard"}},
			{At: 20 * s, For: 14 * s, Operation: WorkerCrash, Targets: []string{"w2"}},
		}},
		{"keys-move-during-faults", []Step{
			{At: s, For: 22 * s, Operation: UseStickyKeys},
			{At: 5 * s, For: 5 * s, Operation: Drain, Targets: []string{"w1"}, Amount: 4 * s},
			{At: 5200 * time.Millisecond, For: 2 * s, Operation: CrashLeader},
			{At: 11 * s, For: 8 * s, Operation: WorkerReplaced, Targets: []string{"w2"}},
			{At: 14 * s, For: 9 * s, Operation: WorkerFreeze, Targets: []string{"w3"}},
		}},
		{"class-during-hand-overs", []Step{
			{At: s, For: 22 * s, Operation: UseClasses},
			{At: 5 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w1"}},
			{At: 5200 * time.Millisecond, For: 2 * s, Operation: CrashLeader},
			{At: 13 * s, For: s, Operation: WorkerCrash, Targets: []string{"w2"}},
			{At: 16 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w3"}},
		}},
		{"class-while-saves-fail", []Step{
			{At: s, For: 22 * s, Operation: UseClasses},
			{At: 3 * s, For: 14 * s, Operation: FailSaves},
			{At: 4 * s, For: 10 * s, Operation: Drain, Targets: []string{"w1"}, Amount: 30 * s},
			{At: 9 * s, For: 2 * s, Operation: CrashLeader},
			{At: 13 * s, For: s, Operation: WorkerCrash, Targets: []string{"w2"}},
		}},
		{"stored-class-during-faults", []Step{
			{At: s, For: 22 * s, Operation: UseStoredClass},
			{At: 5 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w1"}},
			{At: 7 * s, For: 2 * s, Operation: CrashLeader},
			{At: 11 * s, For: s, Operation: WorkerCrash, Targets: []string{"w2"}},
			{At: 13 * s, Operation: ClockJump, Targets: []string{"n2"}, Amount: 3 * s},
			{At: 16 * s, For: 500 * time.Millisecond, Operation: CrashAll},
		}},
		{"parked-keys-during-faults", []Step{
			{At: s, For: 4 * s, Operation: UseStoredClass}, // afterwards, its keys become idle
			{At: s, For: 22 * s, Operation: ParkOften},
			{At: 3 * s, For: 3 * s, Operation: SecondTenant},
			{At: 7 * s, For: 2 * s, Operation: CrashLeader},
			{At: 10 * s, For: 4 * s, Operation: Split, Targets: []string{"n3"}},
			{At: 12 * s, Operation: Backup},
			{At: 13 * s, Operation: ClockJump, Targets: []string{"n2"}, Amount: 3 * s},
			{At: 17 * s, For: 500 * time.Millisecond, Operation: CrashAll},
		}},
		{"stored-lists-during-faults", []Step{
			{For: 17 * s, Operation: UseStoredLists},
			{At: s, For: 16 * s, Operation: UseStoredClass},
			{At: s, For: 16 * s, Operation: ParkOften},
			{At: 5 * s, For: 2 * s, Operation: CrashLeader},
			{At: 8 * s, For: 4 * s, Operation: Split, Targets: []string{"n3"}},
			{At: 14 * s, For: 500 * time.Millisecond, Operation: CrashAll},
		}},
		{"cut-lists-reach-a-replaced-node", []Step{
			{For: 21 * s, Operation: UseStoredLists, Keep: true},
			{At: s, For: 20 * s, Operation: UseStoredClass},
			{At: s, For: 12 * s, Operation: EraseOften}, // the rounds erase the log that the empty node needs
			{At: 11 * s, For: 500 * time.Millisecond, Operation: ForgetDisk, Targets: []string{"n3"}},
			{At: 17 * s, For: 3 * s, Operation: Crash, Targets: []string{"n1"}},
		}},
		{"cut-lists-after-a-restore", []Step{
			{For: 19 * s, Operation: UseStoredLists, Keep: true},
			{At: s, For: 18 * s, Operation: UseStoredClass},
			{At: 8 * s, For: 4 * s, Operation: Restore},
		}},
		{"damaged-values", []Step{
			{Operation: UseStoredLists},
			{At: s, For: 24 * s, Operation: UseStoredClass},
			{At: s, For: 20 * s, Operation: ParkOften},
			{At: s, For: 8 * s, Operation: EraseOften}, // the rounds write tables, and erase the log that an empty node needs
			{At: 9 * s, For: 100 * time.Millisecond, Operation: FlipBit, Targets: []string{"n1"}},
			{At: 9 * s, For: 8 * s, Operation: SlowDisk, Targets: []string{"n1"}, Amount: 100 * time.Millisecond}, // entries arrive during the repair
			{At: 10 * s, For: 100 * time.Millisecond, Operation: ForgetDisk, Targets: []string{"n3"}},
			{At: 18 * s, Operation: RemoveTable, Targets: []string{"n1"}},
			{At: 21 * s, For: 100 * time.Millisecond, Operation: Crash, Targets: []string{"n1"}, Keep: true},
		}},
		{"values-move-to-the-disks", []Step{
			{At: 8 * s, For: 12 * s, Operation: UseStoredClass},
			{For: 100 * time.Millisecond, Operation: Upgrade, Targets: []string{"n1"}},
			{For: 100 * time.Millisecond, Operation: Upgrade, Targets: []string{"n2"}},
			{For: 100 * time.Millisecond, Operation: Upgrade, Targets: []string{"n3"}}, // the level rises 11 to 17 s later
			{At: 17 * s, For: 6 * s, Operation: EraseOften},                            // the first round erases the log that n3 needs
			{At: 17020 * time.Millisecond, For: 4 * s, Operation: Split, Targets: []string{"n3"}},
			{At: 21500 * time.Millisecond, For: 1500 * time.Millisecond, Operation: SlowDisk, Targets: []string{"n1"}, Amount: 100 * time.Millisecond},
			{At: 22700 * time.Millisecond, For: 100 * time.Millisecond, Operation: Crash, Targets: []string{"n1"}, Keep: true},
		}},
		{"steps-of-calls-and-timers", []Step{
			{For: 20 * s, Operation: TakeMethodSteps},
			{At: s, For: 20 * s, Operation: UseStoredClass},
			{At: 4 * s, For: 9 * s, Operation: WorkerCut, Targets: []string{"w1", "n1", "n2", "n3"}},
			{At: 6 * s, For: 2 * s, Operation: CrashLeader},
			{At: 9 * s, For: s, Operation: WorkerCrash, Targets: []string{"w2"}},
			{At: 11 * s, For: 9 * s, Operation: WorkerFreeze, Targets: []string{"w3"}},
			{At: 16 * s, For: 500 * time.Millisecond, Operation: CrashAll},
		}},
		{"steps-during-hand-overs", []Step{
			{For: 14 * s, Operation: TakeMethodSteps},
			{At: s, For: 14 * s, Operation: UseClasses},
			{At: 4 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w1"}},
			{At: 6 * s, For: 8 * s, Operation: WorkerReplaced, Targets: []string{"w2"}},
			{At: 11 * s, For: 3 * s, Operation: IsolateLeader},
		}},
		{"kills-in-inner-and-yielding-steps", kills},
		{"live-class-during-deploys", deploys},
		{"live-class-during-drains", []Step{
			{At: s, For: 16 * s, Operation: UseLiveClass},
			{At: 4 * s, For: 9 * s, Operation: Drain, Targets: []string{"w1"}, Amount: 8 * s},
			{At: 12 * s, For: 4 * s, Operation: Drain, Targets: []string{"w2"}, Amount: 3 * s},
		}},
		{"half-a-minute-without-quorum", []Step{{At: 5 * s, For: 30 * s, Operation: Crash, Targets: []string{"n1", "n2"}}}},
	})
}

// rareCasePlans returns scenarios with cases that random scenarios rarely reach. Most of them find a deliberate bug.
func rareCasePlans() []Named {
	const s, ms = time.Second, time.Millisecond
	var minorities, lostMessages []Step
	for i, pair := range [][]string{{"n1", "n2"}, {"n3", "n4"}, {"n5", "n1"}, {"n2", "n3"}, {"n4", "n5"}} {
		at := time.Duration(2+4*i) * s
		minorities = append(minorities, Step{At: at, For: 3 * s, Operation: Split, Targets: pair})
		minorities = append(minorities, triggers("plain", 4, at, 50*ms)...)
	}
	for _, worker := range []string{"w1", "w2", "w3"} {
		lostMessages = append(lostMessages, Step{At: 2 * s, For: s, Operation: WorkerLosesMessages, Targets: []string{worker}})
	}
	// While the leader waits for its disk, it collects the following commands for one entry.
	cancelsAndReplays := slices.Concat(triggers("computed-limit", 4, 2*s, 10*ms), triggers("limited", 4, 2*s, 10*ms))
	for _, node := range []string{"n1", "n2", "n3"} {
		cancelsAndReplays = append(cancelsAndReplays, Step{At: 2100 * ms, For: 2 * s, Operation: SlowDisk, Targets: []string{node}, Amount: 200 * ms})
	}
	for i := range 30 {
		cancelsAndReplays = append(cancelsAndReplays, Step{At: 2150*ms + time.Duration(i)*10*ms, Operation: []Operation{Cancel, Replay}[i%2]})
	}
	allDrain := []Step{{At: s, For: 6 * s, Operation: UseClasses}}
	for _, worker := range []string{"w1", "w2", "w3"} {
		allDrain = append(allDrain, Step{At: 4 * s, For: 14 * s, Operation: Drain, Targets: []string{worker}, Amount: 13 * s})
	}
	shortLeaderships := []Step{{At: 2 * s, For: 20 * s, Operation: WorkerCrash, Targets: []string{"w1"}}}
	for i := range 6 {
		shortLeaderships = append(shortLeaderships, Step{At: time.Duration(3+3*i) * s, Operation: TransferLeader})
	}
	// The first leaders transfer the leadership, and the later ones crash. w2 pauses for less than a lease.
	frozenWorkers := []Step{
		{At: 2 * s, For: 22 * s, Operation: WorkerFreeze, Targets: []string{"w1"}},
		{At: 17 * s, For: 2 * s, Operation: WorkerFreeze, Targets: []string{"w2"}},
		{At: 19 * s, For: 10 * s, Operation: WorkerFreeze, Targets: []string{"w3"}},
		{At: 21 * s, For: s, Operation: CrashLeader},
		{At: 24 * s, For: s, Operation: CrashLeader},
	}
	// The second task of each run is queued when its worker has drained.
	keep, softRunsInRestart := limpetv1.DrainKeys_DRAIN_KEYS_KEEP.String(), []Step{{At: s, For: s, Operation: UseStickyKeys}}
	for i, worker := range []string{"w1", "w2", "w3"} {
		softRunsInRestart = append(softRunsInRestart,
			Step{At: 6 * s, Operation: Trigger, Targets: []string{"key-soft", stickyKey(keyCount - 1 - i)}, Keep: i > 0},
			Step{At: 6*s + 20*ms, For: 6 * s, Operation: Drain, Targets: []string{worker, keep}, Amount: 5 * s})
	}
	// A key with calls leaves a lost worker at once, so the calls pause while the workers restart with random versions.
	// The calls after the pause show whether an idle key has wrongly stayed with an older version.
	idleKeysInDeploys := []Step{
		{At: s, For: 3 * s, Operation: UseLiveClass, Amount: 20 * s},
		{At: 18 * s, For: 3 * s, Operation: UseLiveClass},
	}
	for i, worker := range slices.Repeat([]string{"w2", "w3"}, 4) {
		idleKeysInDeploys = append(idleKeysInDeploys, Step{At: 6*s + time.Duration(i)*1500*ms, For: 100 * ms, Operation: WorkerCrash, Targets: []string{worker}})
	}
	// The workers w1 and w2 share a disk, and w2 and w3 get random versions.
	foldersInDeploys := []Step{
		{At: s, For: 28 * s, Operation: UseLiveClass, Amount: time.Second},
		{At: s, For: 28 * s, Operation: UseFolders, Targets: []string{history.Hard}},
	}
	for i, worker := range []string{"w3", "w2", "w3", "w2", "w2"} {
		foldersInDeploys = append(foldersInDeploys, Step{At: 4*s + time.Duration(i)*5*s, For: 100 * ms, Operation: WorkerHandOver, Targets: []string{worker}})
	}
	return []Named{
		{"folders-during-deploys", foldersInDeploys},
		{"soft-runs-while-workers-restart", softRunsInRestart},
		{"idle-keys-during-deploys", idleKeysInDeploys},
		{"dead-worker-under-short-leaderships", shortLeaderships},
		{"frozen-workers-under-short-leaderships", append(frozenWorkers, shortLeaderships[1:]...)},
		{"silent-worker-during-an-outage", []Step{
			{At: 3 * s, For: 22 * s, Operation: WorkerCut, Targets: []string{"w1", "n1", "n2", "n3"}},
			{At: 3 * s, For: 22 * s, Operation: WorkerCrash, Targets: []string{"w2"}},
			{At: 4500 * ms, For: 10 * s, Operation: Crash, Targets: []string{"n1", "n2"}},
		}},
		{"stored-keys-of-workers-that-stay-away", []Step{
			{At: s, For: 8 * s, Operation: UseLiveClass},
			{At: 4 * s, For: 9 * s, Operation: WorkerCrash, Targets: []string{"w2"}},
			{At: 5 * s, For: 9 * s, Operation: WorkerCrash, Targets: []string{"w3"}},
		}},
		{"class-while-all-workers-drain", allDrain},
		{"cancel-and-replay-in-one-entry", cancelsAndReplays},
		{"leader-keeps-one-of-four-followers", minorities},
		{"assignments-lost-with-their-stream", append(lostMessages, triggers("plain", 4, 2100*ms, 100*ms)...)},
		{"new-runs-displace-older-ones", triggers("latest", 8, 2*s, 30*ms)},
		{"clocks-set-back-after-ticks", []Step{
			{At: s, For: 20 * s, Operation: UseSchedules, Targets: []string{"soft"}},
			{At: 7 * s, Operation: ClockJump, Targets: []string{"n1"}, Amount: -5 * s},
			{At: 7 * s, Operation: ClockJump, Targets: []string{"n2"}, Amount: -5 * s},
			{At: 7 * s, Operation: ClockJump, Targets: []string{"n3"}, Amount: -5 * s},
		}},
		{"branches-during-restarts", []Step{
			{At: s, Operation: UseBranches},
			{At: 2 * s, For: s, Operation: Restart, Targets: []string{"n1"}},
			{At: 4 * s, Operation: UseBranches},
			{At: 5 * s, For: s, Operation: Restart, Targets: []string{"n2"}},
			{At: 7 * s, Operation: UseBranches},
		}},
	}
}

// triggers returns steps that start count runs of a workflow, with a pause between them.
func triggers(workflow string, count int, first, pause time.Duration) (steps []Step) {
	for i := range count {
		steps = append(steps, Step{At: first + time.Duration(i)*pause, Operation: Trigger, Targets: []string{workflow}})
	}
	return steps
}

// diskPlans returns the scenarios with disk faults.
func diskPlans() []Named {
	const s = time.Second
	return []Named{
		{"disk-full", []Step{
			{At: 4 * s, For: 5 * s, Operation: FullDisk, Targets: []string{"n1"}},
			{At: 11 * s, For: 5 * s, Operation: FullDisk, Targets: []string{"n2"}},
			{At: 18 * s, For: 3 * s, Operation: FullDisk, Targets: []string{"n3"}},
		}},
		{"disks-forgotten", []Step{
			{At: 3 * s, For: 5100 * time.Millisecond, Operation: Crash, Targets: []string{"n3"}},
			{At: 8 * s, For: 100 * time.Millisecond, Operation: ForgetDisk, Targets: []string{"n2"}},
			{At: 8 * s, For: 6 * s, Operation: Crash, Targets: []string{"n1"}},
			{At: 20 * s, For: s, Operation: ForgetDisk, Targets: []string{"n1"}},
			{At: 20500 * time.Millisecond, For: s, Operation: NewAddresses, Targets: []string{"n1"}},
		}},
		{"leader-loses-entries-sent-ahead", []Step{
			interruption(ByDiskError, 2*s, 7*s), interruption(ByWriteDeadline, 15*s, 7*s), interruption(ByPowerLoss, 30*s, 7*s),
		}},
		{"leader-changes-during-its-write", []Step{
			interruption(ByHandOver, 2*s, s), interruption(ByElection, 8*s, 4*s), interruption(ByPowerLossOfAll, 20*s, 7*s),
		}},
		{"disks-fickle", []Step{
			{At: 3 * s, For: 11 * s, Operation: FlakyDisk, Targets: []string{"n1"}, Amount: 1},
			{At: 5 * s, For: 1500 * time.Millisecond, Operation: IsolateLeader},
			{At: 8 * s, For: 14 * s, Operation: FlakyDisk, Targets: []string{"n2"}, Amount: 2},
			{At: 9 * s, For: 1500 * time.Millisecond, Operation: IsolateLeader},
			{At: 12 * s, For: 1500 * time.Millisecond, Operation: IsolateLeader},
			{At: 13 * s, For: 1 * s, Operation: CrashAll, Keep: true},
			{At: 15 * s, For: 9 * s, Operation: FlakyDisk, Targets: []string{"n3"}, Amount: 3},
			{At: 16 * s, For: 1500 * time.Millisecond, Operation: IsolateLeader},
			{At: 20 * s, For: 1 * s, Operation: CrashLeader, Keep: true},
		}},
	}
}

// Plan returns a plan with the steps of the named scenario. The seed determines the other calls, the workers and the
// timings of Raft. The cluster has three nodes, or five if a step names n5. If a step is UseBranches, the first two
// workers use SDKs. If a step uses a class, there are three workers, which serve the class. If a drain keeps keys,
// there are three workers with identities and a free workflow. If methods take steps, there are no other calls.
// The same applies with folders, whose strategy is the step's target, in an overload, and if nodes are upgraded; they then begin at the last level with values in memory.
// If a step UseLiveClass has an Amount, it is the idle time of all keys, and the workers have no other limit for keys.
// A step ProbeResources, or a step UseStoredLists with Keep, selects the workers, and there are no other calls.
func (n Named) Plan(seed uint64) *Plan {
	p := newPlanWithoutClasses(seed)
	p.Nodes = 3
	steps := p.Steps[:0]
	for _, s := range p.Steps {
		if isCall(s.Operation) && s.Operation != Pause && s.Operation != Drain {
			steps = append(steps, s)
		}
	}
	p.Steps = append(steps, n.Steps...)
	for _, s := range n.Steps {
		p.Length = max(p.Length, s.At+s.For+time.Second)
		if slices.Contains(s.Targets, "n5") {
			p.Nodes = 5
		}
		if s.Operation == TakeMethodSteps { // it comes before the step that uses the class
			p.Steps, p.Length = slices.Clone(n.Steps), 0
			p.Workers[0].SDK = "python"
			for i := range p.Workers {
				p.Workers[i].Keys, p.Workers[i].Slots = "", 8 // so that calls start at once, and many take steps
			}
		}
		if s.Operation == UseStoredLists && s.Keep { // it comes first
			p.Steps, p.Length, p.SDKClients = slices.Clone(n.Steps), s.For+time.Second, nil
			for i := range p.Workers {
				p.Workers[i].Keys, p.Workers[i].Slots = "", 8 // so that calls start at once, and many cut a list
			}
		}
		if s.Operation == Overload { // it comes first
			p.Steps = slices.Clone(n.Steps)
			p.Length = s.At + s.For + time.Second
			p.limitWorkers(s.Targets[0])
		}
		if s.Operation == ProbeResources { // it comes first
			p.Steps, p.Length = slices.Clone(n.Steps), 0
			p.prepareResourceProbe(s.Targets)
		}
		if s.Operation == ProbePorts {
			p.Steps, p.Length, p.OldLevel, p.SDKClients = slices.Clone(n.Steps), s.At+s.For+time.Second, 0, nil
			p.Workers = []WorkerPlan{{Slots: 4, Zone: "a", Size: 1, Keys: keyOptions{max: 1}.String()}}
			p.StoreClass()
		}
		if s.Operation == UseClasses {
			p.useOnlyThreeWorkers()
			p.ServeClass()
		}
		if s.Operation == UseStoredClass {
			p.useOnlyThreeWorkers()
			p.StoreClass()
		}
		if s.Operation == UseFolders || s.Operation.probesDisks() { // UseFolders follows the step that uses the class
			p.Steps, p.Length, p.SDKClients = slices.Clone(n.Steps), s.At+s.For+time.Second, nil
			if s.Operation == UseFolders {
				p.Workers[0].Keys, p.Workers[0].Slots, p.Workers[1].Slots = "", 4, 4 // w1 has many folders when it freezes, and w2 waits for them
				p.ServeClass()
			} else {
				p.prepareDiskProbe(s.Operation)
			}
			p.DeclareFolder(s.Targets[0])
		}
		if s.Operation == UseLiveClass {
			p.useOnlyThreeWorkers()
			if s.Amount != 0 {
				for i := range p.Workers {
					p.Workers[i].Keys = keyOptions{idle: s.Amount}.String()
				}
			}
			p.Workers[1].Identity, p.Workers[2].Identity = true, true               // their keys outlast a restart
			randomizer{rand.New(rand.NewPCG(seed, 9))}.makeClassLive(p)             //nolint:gosec // repeatable on purpose
			p.Workers[0].Class.Version, p.Workers[0].Class.KeepsUntilIdle = 1, true // the scenarios drain this worker first
		}
		if slices.Contains(s.Targets, limpetv1.DrainKeys_DRAIN_KEYS_KEEP.String()) {
			p.useOnlyThreeWorkers()
			for i := range p.Workers {
				p.Workers[i].Identity, p.Workers[i].Keys = true, keyOptions{idle: 10 * time.Second, free: forgetFlow}.String()
				p.Workers[i].Slots = 8 // so that runs start at once
			}
		}
		if s.Operation == Upgrade { // it comes after the step that uses the class
			p.OldLevel, p.Steps, p.Length = feature.ValuesOnDisk.Level()-1, slices.Clone(n.Steps), 0
		}
		if s.Operation == InterruptWrite { // its time For begins after the write
			p.DiskDelay, p.Length = 2*time.Millisecond, max(p.Length, s.At+s.For+4*time.Second)
		}
		if s.Operation == UseBranches { // only workers with an SDK execute them
			p.Workers[0].SDK, p.Workers[1].SDK = "python", "typescript"
		}
	}
	p.Sort()
	return p
}

// useOnlyThreeWorkers removes the other workers and the steps that name them. It also makes the nodes begin with the new build.
func (p *Plan) useOnlyThreeWorkers() {
	p.Workers, p.OldLevel = p.Workers[:3], 0
	p.Steps = slices.DeleteFunc(p.Steps, func(s Step) bool { return slices.Contains(s.Targets, "w4") || slices.Contains(s.Targets, "w5") })
}
