package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Plan is the script of a scenario. The seed determines all of its contents.
type Plan struct {
	Seed    uint64
	Nodes   int // number of nodes that form the cluster
	Workers []WorkerPlan
	// If FastRaft is set, Raft uses short timeouts for a fast network, which need more processor time. Otherwise, it
	// uses its default timeouts.
	FastRaft bool
	Steps    []Step
	// If OldLevel is not 0, the nodes start with an older build that supports this level, and are upgraded during the
	// scenario.
	OldLevel int
	// SDKClients maps the host of a client to the name of the published SDK that the client uses. Other clients use no
	// SDK.
	SDKClients map[string]string
	// DiskDelay is the shortest time of a write to any disk. It doesn't count as a fault.
	DiskDelay time.Duration
	// Length is the time from the start of the script until all faults end.
	Length time.Duration
	// OnApplied is called once for each log entry, in order, with the state after it. It can be nil.
	OnApplied func(e *fsm.Entry, after state.View)
}

// WorkerPlan describes a machine with a worker program.
type WorkerPlan struct {
	Slots    int
	Identity bool
	// If HasOldProgram is set, the program is an old version that can't execute the newest task.
	HasOldProgram bool
	// If HasAgent is set, an agent reports to the cluster when a process of the program has ended.
	HasAgent bool
	// If LosesLocalData is set, the program sometimes loses its local data when it restarts.
	LosesLocalData bool
	// Chips is the number of slots of the type "chip". Workers have these slots in addition to Slots.
	Chips int
	// Zone and Size are the labels of the worker.
	Zone string
	Size int64
	// Keys is the text of the label with the options for sticky keys. If it is empty, the worker has no such label.
	Keys string
	// If StoresClass is set, the program's class is a stored class.
	StoresClass bool
	// Class contains the options of the first process if the stored class is a live class. Otherwise, it is nil.
	Class *history.ClassOptions
	// Folder is the strategy of the stored class's folder, or empty. If SharesVolume is set, the worker has the volume of the first worker.
	Folder       string
	SharesVolume bool
	// Resource is nil unless the classes declare a resource.
	Resource *ResourcePlan
	// SDK is the name of the published SDK that the program uses. If it is empty, the program uses no SDK.
	SDK string
}

// String returns a short description of the worker.
func (w WorkerPlan) String() string {
	var b strings.Builder
	fmt.Fprint(&b, w.Slots)
	for _, x := range []struct {
		on   bool
		word string
	}{{w.Identity, "identity"}, {w.HasOldProgram, "old"}, {w.HasAgent, "agent"}, {w.LosesLocalData, "forgets"}, {w.StoresClass, "stores"}, {w.Folder != "", w.Folder}, {w.SharesVolume, "shares"}} {
		if x.on {
			b.WriteString("+" + x.word)
		}
	}
	fmt.Fprintf(&b, "+%dchips@%s%d%s", w.Chips, w.Zone, w.Size, w.SDK)
	if w.Keys != "" {
		b.WriteString("(" + w.Keys + ")")
	}
	if w.Class != nil {
		fmt.Fprint(&b, *w.Class)
	}
	if w.Resource != nil {
		fmt.Fprintf(&b, "%+v", *w.Resource)
	}
	return b.String()
}

// Step is one operation of the script: a call or a fault. At is its start time. A fault lasts for the time For. For
// most calls, For is 0.
type Step struct {
	At, For   time.Duration
	Operation Operation
	// Targets contains the names of the nodes or workers that the operation affects, or the name of a workflow.
	Targets []string
	// Keep and Amount are parameters of some operations. For example, if Keep is set for a crash, the disk completes the
	// current write, and Amount is the offset of a clock or the delay of a disk.
	Keep   bool
	Amount time.Duration
}

// Operation is a type of operation, for example a crash.
type Operation string

// Calls of clients and operators.
const (
	Trigger    Operation = "trigger" // start the workflow Targets[0], with the sticky key Targets[1] if there is one; it releases the key unless Keep is set
	Cancel     Operation = "cancel"
	Replay     Operation = "replay"
	PushEvent  Operation = "push-event"
	Read       Operation = "read"
	ReleasePin Operation = "release-pin"
	Drain      Operation = "drain"
	Pause      Operation = "pause"
	MovePin    Operation = "move-pin" // move the pin of a run to the worker Targets[0]

	SetWorkflow     Operation = "set-workflow"     // change the setting Targets[1] of the workflow Targets[0]
	Settings        Operation = "settings"         // change the settings of the cluster; if Keep is true, cancellations include children
	RelabelWorker   Operation = "relabel-worker"   // the worker Targets[0] changes its own labels
	ReplaceWorkflow Operation = "replace-workflow" // delete a workflow without runs and register it again
	AddKey          Operation = "add-key"          // add a key that signs tokens, with the id Targets[0]
	AddAudit        Operation = "add-audit"        // add an entry to the audit log
	RevokeToken     Operation = "revoke-token"
	SecondTenant    Operation = "second-tenant" // a second tenant, with a worker and runs, exists for the time For
	IssueToken      Operation = "issue-token"
	UseWebhook      Operation = "use-webhook"       // create a webhook, use it and delete it
	UseFilters      Operation = "use-filters"       // push events while their filters change
	RepeatTrigger   Operation = "repeat-trigger"    // trigger the workflow Targets[0] several times with the same idempotency key
	UseSchedules    Operation = "use-schedules"     // start the workflow Targets[0] by schedules for the time For
	UseRateLimits   Operation = "use-rate-limits"   // start several runs that use the same rate limit
	UseDurableTasks Operation = "use-durable-tasks" // start durable tasks, and restore or branch them
	UseBranches     Operation = "use-branches"      // start durable tasks with parallel branches; needs workers with an SDK
	UseTopics       Operation = "use-topics"        // publish to a topic for the time For, and check its messages
	UseStickyKeys   Operation = "use-sticky-keys"   // start runs with sticky keys and release keys for the time For
	UseClasses      Operation = "use-classes"       // call a class for the time For; the workers need the label of ServeClass
	UseStoredClass  Operation = "use-stored-class"  // like UseClasses, for the workers of StoreClass
	UseLiveClass    Operation = "use-live-class"    // like UseStoredClass, with shared methods; the workers need a Class
	TakeMethodSteps Operation = "take-method-steps" // from now on, methods take steps; for the time For, calls are cancelled and retried
	UseStoredLists  Operation = "stored-lists"      // from now on, the stored class also has a stored list; for the time For, keys are watched and exported
	Overload        Operation = "overload"          // busy keys use up the resource Targets[0] for the time For; the workers need limitWorkers
	ParkOften       Operation = "park-often"        // use further stored keys now and then, and park and load keys, for the time For
	EraseOften      Operation = "erase-often"       // the setting erase-within is short for the time For
	UseFolders      Operation = "use-folders"       // call and release keys, and forget disks, for the time For; the workers need DeclareFolder
	UsePorts        Operation = "use-ports"         // report traffic for the keys of a stored class, for the time For; the workers then declare ports
	ProbeLostDisk   Operation = "probe-lost-disk"   // measure how long SOFT keys wait for a lost disk; the workers need DeclareFolder
	ProbeFullDisk   Operation = "probe-full-disk"   // like ProbeLostDisk, for keys whose disk has no room
	ProbePorts      Operation = "probe-ports"       // check what requests change for a deleted key, and for a key whose server starts; selects the workers
	ProbeFreeSpace  Operation = "probe-free-space"  // like ProbeLostDisk, for volumes without free space
	UseResources    Operation = "use-resources"     // call keys of many sizes for the time For; the workers need a Resource
	ProbeResources  Operation = "probe-resources"   // register both classes with a resource; all tasks are short, so waits have a limit
	CallNewKeys     Operation = "call-new-keys"     // call a new key about every second for the time For; needs ProbeResources
	RepeatCalls     Operation = "repeat-calls"      // call the keys in Targets again whenever their call has ended, for the time For; needs ProbeResources
	KeepBusy        Operation = "keep-busy"         // the keys in Targets, such as model/a@2, have calls for the time For; needs ProbeResources
	Restore         Operation = "restore"           // create a backup, and restore it after the time For; only folders and lists are checked afterwards
	Backup          Operation = "backup"            // create a backup and read it
)

// Faults.
const (
	Split          Operation = "split"           // cut the nodes in Targets from the other nodes
	OneWay         Operation = "one-way"         // Targets[0] can't send to the other nodes, but can receive
	Bridge         Operation = "bridge"          // cut all nodes from each other, except for Targets[0]
	IsolateLeader  Operation = "isolate-leader"  // cut the leader from the other nodes
	BadNetwork     Operation = "bad-network"     // delay, lose, repeat and reorder packets between the nodes
	Crash          Operation = "crash"           // crash the nodes in Targets and start them again
	CrashLeader    Operation = "crash-leader"    // crash the leader and start it again
	CrashAll       Operation = "crash-all"       // crash all nodes and start them again
	Restart        Operation = "restart"         // stop Targets[0] gracefully and start it again
	NewAddresses   Operation = "new-addresses"   // crash the nodes in Targets and start them at new addresses
	SwapAddresses  Operation = "swap-addresses"  // crash the nodes in Targets and start each one at the address of the next one
	ForgetDisk     Operation = "forget-disk"     // crash Targets[0] and start it again with an empty disk
	FlipBit        Operation = "flip-bit"        // change a bit in a table of the values of Targets[0], and crash the node to empty its cache
	RemoveTable    Operation = "remove-table"    // delete a table of the values of Targets[0], which keeps running
	Freeze         Operation = "freeze"          // freeze the network and the disk of Targets[0]
	SlowDisk       Operation = "slow-disk"       // delay the writes of Targets[0]
	FullDisk       Operation = "full-disk"       // fail the writes of Targets[0]
	FlakyDisk      Operation = "flaky-disk"      // fail a third of the writes of Targets[0], half of them after writing the data; Amount is the random seed
	InterruptWrite Operation = "interrupt-write" // interrupt a write of the leader by Targets[0], such as ByPowerLoss; needs a DiskDelay
	SlowApply      Operation = "slow-apply"      // Targets[0] needs the time Amount to apply an entry
	ClockJump      Operation = "clock-jump"      // set the wall clock of Targets[0] wrong by Amount
	ClockDrift     Operation = "clock-drift"     // the wall clock of Targets[0] gains Amount in each second
	Join           Operation = "join"            // add a node
	Upgrade        Operation = "upgrade"         // restart Targets[0] with the new build, or with the old build if Keep is true
	TransferLeader Operation = "transfer-leader" // move the leadership to another node

	WorkerCrash         Operation = "worker-crash"          // crash Targets[0] and start it again
	WorkerLeave         Operation = "worker-leave"          // stop Targets[0] gracefully and start it again
	WorkerHandOver      Operation = "worker-hand-over"      // stop Targets[0] after it has handed over its keys, and start it again
	WorkerFreeze        Operation = "worker-freeze"         // freeze Targets[0]
	WorkerReplaced      Operation = "worker-replaced"       // freeze Targets[0] and start a second process with the same identity
	WorkerCut           Operation = "worker-cut"            // cut Targets[0] from the nodes in Targets[1:]
	WorkerLosesMessages Operation = "worker-loses-messages" // lose the messages to Targets[0], and then break its connection
	KillDuringSteps     Operation = "kill-during-steps"     // crash workers in the functions of inner and yielding steps, and start them again

	// FailSaves makes each attempt of the class's free runs fail for the time For, as in an outage of a database.
	FailSaves Operation = "fail-saves"

	KillDuringLoad Operation = "kill-during-load" // crash workers while they load a folder, and start them again
	RollBackVolume Operation = "roll-back-volume" // copy the volume of Targets[0], and restart its workers with the copy after the time For
	CloneVolume    Operation = "clone-volume"     // Targets[1] uses a copy of the volume of Targets[0] for the time For
	LoseVolume     Operation = "lose-volume"      // restart the workers of the volume of Targets[0] with an empty one
	FillVolume     Operation = "fill-volume"      // the volume of Targets[0] has no free space for the time For
)

// String returns the step as a line of the script.
func (s Step) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%8.3fs  %s %s", s.At.Seconds(), s.Operation, strings.Join(s.Targets, ","))
	if s.Amount != 0 {
		fmt.Fprintf(&b, " by %v", s.Amount)
	}
	if s.Keep {
		b.WriteString(" keeping the last write")
	}
	if s.For != 0 {
		fmt.Fprintf(&b, " for %v", s.For)
	}
	return b.String()
}

// String returns the script.
func (p *Plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d nodes, brisk %v, %v, workers", p.Seed, p.Nodes, p.FastRaft, p.Length)
	for _, w := range p.Workers {
		b.WriteString(" " + w.String())
	}
	for _, host := range slices.Sorted(maps.Keys(p.SDKClients)) {
		b.WriteString(" " + host + ":" + p.SDKClients[host])
	}
	if p.DiskDelay > 0 {
		fmt.Fprintf(&b, ", writes take %v", p.DiskDelay)
	}
	b.WriteByte('\n')
	for _, s := range p.Steps {
		b.WriteString(s.String())
		b.WriteByte('\n')
	}
	return b.String()
}

func (p *Plan) configureRaft(r *cluster.RaftConfig) {
	if !p.FastRaft {
		r.Heartbeat, r.Election, r.Lease, r.CommitTimeout = time.Second, time.Second, 500*time.Millisecond, 50*time.Millisecond
	} else {
		r.CommitTimeout = 20 * time.Millisecond
	}
	// In half of the scenarios, nodes keep their log for a node that is away. In the others, such a node needs a snapshot.
	r.SnapshotInterval, r.SnapshotThreshold, r.TrailingLogs = 2*time.Second, 48, 64
	r.KeepsLogForMembers = p.Seed/2%2 == 1
}

// NewPlan returns the plan for a seed.
func NewPlan(seed uint64) *Plan {
	p := newPlanWithoutClasses(seed)
	randomizer{rand.New(rand.NewPCG(seed, 8))}.addClasses(p)      //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 10))}.addMethodSteps(p) //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 11))}.addErasure(p)     //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 12))}.addParking(p)     //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 13))}.addStoredLists(p) //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 14))}.addSlowDisks(p)   //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 30))}.addDamage(p)      //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 31))}.addFolders(p)     //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 32))}.addPorts(p)       //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 33))}.addResources(p)   //nolint:gosec // repeatable on purpose
	p.Sort()
	return p
}

func newPlanWithoutClasses(seed uint64) *Plan {
	d := randomizer{rand.New(rand.NewPCG(seed, 0))} //nolint:gosec // repeatable on purpose
	p := &Plan{Seed: seed, Nodes: 3, FastRaft: d.chance(0.3), Length: d.randomDuration(18*time.Second, 32*time.Second)}
	if d.chance(0.08) {
		p.Nodes = 5
	}
	for i := range 3 + d.IntN(3) {
		w := WorkerPlan{Slots: 1 + d.IntN(3), Identity: d.chance(0.5), HasOldProgram: i > 0 && d.chance(0.4), HasAgent: d.chance(0.4)}
		w.LosesLocalData, w.Zone, w.Size = w.Identity && d.chance(0.3), zones()[d.IntN(len(zones()))], int64(1+d.IntN(maxSizeLabel))
		if i == 0 || d.chance(0.3) {
			w.Chips = 1 + d.IntN(2)
		}
		p.Workers = append(p.Workers, w)
	}
	d.addCalls(p)
	d.addFaults(p)
	randomizer{rand.New(rand.NewPCG(seed, 3))}.addSDKs(p)       //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 5))}.addLostDisk(p)   //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 4))}.addUpgrades(p)   //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 6))}.addStickyKeys(p) //nolint:gosec // repeatable on purpose
	randomizer{rand.New(rand.NewPCG(seed, 7))}.addTopics(p)     //nolint:gosec // repeatable on purpose
	p.Sort()
	return p
}

// addUpgrades makes one of four scenarios begin with an older build, and adds the upgrades of the nodes. Some nodes
// return to the old build once, while another node has not been upgraded yet.
func (d randomizer) addUpgrades(p *Plan) {
	if !d.chance(0.25) {
		return
	}
	// From the first level, all rules change at once. From the two levels before the latest features, they change while
	// stored classes are in use.
	p.OldLevel = state.FirstLevel
	if p.Seed/4%2 == 1 {
		p.OldLevel = []int{feature.ValuesOnDisk.Level(), feature.StepHistory.Level()}[p.Seed/8%2] - 1
	}
	last := d.randomDuration(p.Length/2, p.Length-3*time.Second)
	if d.chance(0.3) {
		p.upgradeWithoutCrashes()
		return
	}
	for i, n := range d.Perm(p.Nodes) {
		step := func(at time.Duration, back bool) {
			p.Steps = append(p.Steps, Step{At: at, For: d.randomDuration(200*time.Millisecond, 2*time.Second), Operation: Upgrade, Targets: []string{fmt.Sprintf("n%d", n+1)}, Keep: back})
		}
		if i == 0 {
			step(last, false)
			continue
		}
		first := d.randomDuration(time.Second, last/3)
		step(first, false)
		if d.chance(0.4) {
			step(first+last/4, true)
			step(first+last/2, false)
		}
	}
}

// upgradeWithoutCrashes upgrades all nodes except for one at the start, and the last node at the end. No node fails in
// between. So if the cluster enables new rules before the last upgrade, the scenario has enough time to show it.
func (p *Plan) upgradeWithoutCrashes() {
	p.Steps = slices.DeleteFunc(p.Steps, func(s Step) bool {
		return slices.Contains([]Operation{Crash, CrashLeader, CrashAll, Restart, NewAddresses, SwapAddresses, Join, ForgetDisk, Freeze, FullDisk, FlakyDisk}, s.Operation)
	})
	for n := 1; n <= p.Nodes; n++ {
		at := time.Duration(n) * time.Second
		if n == p.Nodes {
			at = p.Length - time.Second
		}
		p.Steps = append(p.Steps, Step{At: at, For: 200 * time.Millisecond, Operation: Upgrade, Targets: []string{fmt.Sprintf("n%d", n)}})
	}
}

// Sort sorts the steps by time.
func (p *Plan) Sort() {
	slices.SortStableFunc(p.Steps, func(a, b Step) int { return int(min(1, max(-1, a.At-b.At))) })
}

type randomizer struct{ *rand.Rand }

func (d randomizer) chance(p float64) bool { return d.Float64() < p }

func (d randomizer) randomDuration(low, high time.Duration) time.Duration {
	return (low + time.Duration(d.Int64N(int64(high-low)+1))).Round(time.Millisecond)
}

func (d randomizer) randomNode(p *Plan) string   { return fmt.Sprintf("n%d", 1+d.IntN(p.Nodes)) }
func (d randomizer) randomWorker(p *Plan) string { return fmt.Sprintf("w%d", 1+d.IntN(len(p.Workers))) }

// addFaults adds random faults to the plan. In most plans, some faults overlap.
func (d randomizer) addFaults(p *Plan) {
	low, high := 500*time.Millisecond, 4*time.Second
	sparse := d.chance(0.3) // leave the cluster enough time to recover before the next fault
	if sparse {
		low, high = 11*time.Second, 18*time.Second
	}
	for at := d.randomDuration(500*time.Millisecond, 3*time.Second); at < p.Length-2*time.Second; at += d.randomDuration(low, high) {
		s := Step{At: at, For: d.randomDuration(300*time.Millisecond, 5*time.Second)}
		d.chooseFault(p, &s)
		if sparse && d.chance(0.6) {
			s.Operation, s.Targets, s.For, s.Amount = WorkerCut, []string{d.randomWorker(p), d.randomNode(p), d.randomNode(p)}, d.randomDuration(3*time.Second, 5*time.Second), 0
			if d.chance(0.5) {
				s.Operation, s.Targets, s.For = WorkerLosesMessages, s.Targets[:1], d.randomDuration(500*time.Millisecond, 2500*time.Millisecond)
			}
		}
		s.For = min(s.For, p.Length-s.At)
		p.Steps = append(p.Steps, s)
	}
}

func (d randomizer) chooseFault(p *Plan, s *Step) {
	node, worker := []string{d.randomNode(p)}, []string{d.randomWorker(p)}
	kinds := []Operation{
		Split, OneWay, Bridge, IsolateLeader, IsolateLeader, BadNetwork, BadNetwork, Crash, Crash, CrashLeader, CrashLeader, Restart, Freeze, SlowDisk, FullDisk, FlakyDisk, SlowApply, SlowApply,
		ClockJump, ClockDrift, TransferLeader, WorkerCrash, WorkerCrash, WorkerLeave, WorkerFreeze, WorkerFreeze, WorkerReplaced, WorkerCut, WorkerCut, WorkerCut, WorkerLosesMessages,
	}
	switch d.IntN(44) {
	case 42, 43:
		s.Operation, s.Keep, s.Targets = NewAddresses, d.chance(0.5), nil
		for i := range p.Nodes {
			s.Targets = append(s.Targets, fmt.Sprintf("n%d", i+1))
		}
		d.Shuffle(len(s.Targets), func(i, j int) { s.Targets[i], s.Targets[j] = s.Targets[j], s.Targets[i] })
		if d.chance(0.5) {
			s.Operation = SwapAddresses
		}
		s.Targets = s.Targets[:1+d.IntN(len(s.Targets))]
		return
	case 0:
		s.Operation, s.Keep = CrashAll, d.chance(0.5)
		return
	case 1:
		s.Operation, s.For = Join, 0
		return
	}
	s.Operation, s.Targets = kinds[d.IntN(len(kinds))], node
	switch s.Operation {
	case BadNetwork, IsolateLeader, TransferLeader:
		s.Targets = nil
		if s.Operation == BadNetwork {
			s.Amount = d.randomDuration(2*time.Millisecond, 150*time.Millisecond)
		}
	case Crash, CrashLeader:
		s.Keep = d.chance(0.5)
		if s.Operation == CrashLeader {
			s.Targets = nil
		}
	case SlowDisk:
		s.Amount = d.randomDuration(20*time.Millisecond, 700*time.Millisecond)
	case SlowApply:
		s.Amount = d.randomDuration(time.Millisecond, 300*time.Millisecond)
	case FlakyDisk:
		s.Amount = time.Duration(d.IntN(1 << 20))
	case ClockJump:
		if s.Amount, s.For = d.randomDuration(-2*time.Hour, 2*time.Hour), 0; d.chance(0.5) { // clocks are mostly changed by small amounts
			s.Amount = d.randomDuration(-10*time.Second, 10*time.Second)
		}
	case ClockDrift:
		s.Amount, s.For = d.randomDuration(-300*time.Millisecond, 300*time.Millisecond), 0
	case WorkerCrash, WorkerLeave, WorkerReplaced, WorkerLosesMessages:
		s.Targets = worker
	case WorkerFreeze:
		s.Targets, s.For = worker, d.randomDuration(time.Second, 12*time.Second)
	case WorkerCut:
		s.Targets = append(worker, d.randomNode(p), d.randomNode(p))
	}
}
