package sim_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	// minScenariosForAllKinds is a number of random scenarios. If a test runs this many, their logs together must contain
	// every kind of command. The rarest kind occurs in about one of 50 scenarios, so a few hundred could miss it by chance.
	minScenariosForAllKinds = 2000
	// maxPlansWithAllOperations limits the scenarios of TestScenariosContainEveryCommand_Release, which ends as soon as it has seen
	// everything. Some commands depend on the order of goroutines, and occur in only half of these scenarios.
	maxPlansWithAllOperations = 64
)

// impossibleKinds returns the kinds of commands that no scenario can contain, each with the reason.
func impossibleKinds() map[string]string { return map[string]string{} }

// checkAllKinds reports an error for each kind of command that no log contained. The parameter had contains the number
// of commands of each kind. The list of all kinds comes from the protocol, so new kinds are checked automatically.
func checkAllKinds(t *testing.T, had map[string]int) {
	t.Helper()
	for _, kind := range sim.CommandKinds() {
		why, out := impossibleKinds()[kind]
		switch {
		case had[kind] == 0 && !out:
			t.Errorf("no log contained the command %s: add a step that uses it (mix.go), or add the reason to impossibleKinds", kind)
		case had[kind] > 0 && out:
			t.Errorf("a log contained %s: remove it from impossibleKinds (reason there: %s)", kind, why)
		}
	}
}

// The plans contain every operation. Each operation must succeed at least once, because a command that is always
// refused tests nothing.
func TestScenariosContainEveryCommand_Release(t *testing.T) {
	testkit.SkipSlow(t)
	had, granted := map[string]int{}, map[string]int{}
	for seed := uint64(1); seed <= maxPlansWithAllOperations && !t.Failed() && !hasAllKinds(had, granted); seed++ {
		out := playScenario(t, planWithAllOperations(seed))
		if out.Failed() {
			reportOutcome(t, planWithAllOperations(seed), out)
		}
		for kind, n := range out.Commands {
			had[kind] += n
		}
		for _, e := range out.History {
			if isAcceptedReport := e.Kind == history.Reported && e.Status == history.Accepted; e.Kind == history.OK || isAcceptedReport {
				granted[e.Op]++
			}
		}
	}
	checkAllKinds(t, had)
	for _, op := range requiredOperations() {
		if granted[op] == 0 {
			t.Errorf("no operation %s succeeded", op)
		}
	}
}

func requiredOperations() []string {
	return []string{
		history.OpTrigger, history.OpCancel, history.OpCancelAll, history.OpCancelTasks, history.OpReplay, history.OpEvent, history.OpRead, history.OpDrain, history.OpResume,
		history.OpRelease, history.OpMove, history.OpSetWorkflow, history.OpSettings, history.OpPutKey, history.OpAudit, history.OpRevokeToken, history.OpIssueToken, history.OpBackup, history.OpPutFilter, history.OpDeleteFilter, history.OpPutWebhook, history.OpDeleteWebhook, history.OpCallWebhook, history.OpPutSchedule, history.OpToggleSchedule, history.OpDeleteSchedule, history.OpPutRateLimit, history.OpDeleteRateLimit, history.OpPauseRateLimit, history.OpResumeRateLimit, history.OpReleaseKey, history.OpReleaseStickyKey, history.OpRestoreTask, history.OpPauseWorkflow, history.OpCreateTenant, history.OpSecondTenant, history.OpDeleteTenant, history.OpDeleteWorkflow, history.OpRegisterWorkflow,
		history.OpHandOver, history.OpRenewFence, history.OpLeave, history.OpLabel, history.OpExit, history.OpPublish, history.OpUpload, history.OpResetTopic, history.OpDeleteTopic,
		history.OpImportKey, history.OpUploadItems, history.OpDeleteKey, history.OpLimitState, history.OpParkKeys, history.OpLoadKeys, history.OpForgetDisk, history.OpReportTraffic,
		history.OpStarted, history.OpCompleted, history.OpFailed, history.OpFailedWithoutRetry, history.OpCancelled, history.OpExtend, history.OpReleaseSlots, history.OpLog, history.OpStream,
	}
}

func hasAllKinds(had, granted map[string]int) bool {
	for _, kind := range sim.CommandKinds() {
		if _, out := impossibleKinds()[kind]; had[kind] == 0 && !out {
			return false
		}
	}
	for _, op := range requiredOperations() {
		if granted[op] == 0 {
			return false
		}
	}
	return true
}

// planWithAllOperations returns a plan with many runs, all operations, and all ways in which a lease can end.
func planWithAllOperations(seed uint64) *sim.Plan {
	const s = time.Second
	p := sim.NewPlan(seed)
	p.Nodes, p.Length, p.Steps, p.OldLevel = 5, 26*s, nil, 0
	if seed%2 == 0 {
		p.OldLevel = state.FirstLevel
		for i := range p.Nodes {
			p.Steps = append(p.Steps, sim.Step{At: 200 * time.Millisecond, For: 200 * time.Millisecond, Operation: sim.Upgrade, Targets: []string{fmt.Sprintf("n%d", i+1)}})
		}
	}
	p.Workers = []sim.WorkerPlan{
		{Slots: 3, Chips: 2, Zone: "a", Size: 3, Identity: true, HasAgent: true, Keys: "max=1"},
		{Slots: 2, Zone: "b", Size: 2, Identity: true, Keys: "max=1 free=forget"},
		{Slots: 2, Zone: "c", Size: 1, Keys: "max=1"},
	}
	for i, workflow := range []string{"soft", "hard", "conditional", "timed", "soft-parent", "large", "near", "hard-parent", "fragile", "upgraded"} {
		for n := range 4 {
			p.Steps = append(p.Steps, sim.Step{At: time.Duration(n)*4*s + time.Duration(i)*250*time.Millisecond, Operation: sim.Trigger, Targets: []string{workflow}})
		}
	}
	for n := range 5 {
		at := time.Duration(n) * 3 * s
		p.Steps = append(p.Steps,
			sim.Step{At: at + s, Operation: sim.Cancel}, sim.Step{At: at + 1300*time.Millisecond, Operation: sim.Replay}, sim.Step{At: at + 1700*time.Millisecond, Operation: sim.Read},
			sim.Step{At: at + 2*s, Operation: sim.PushEvent, Targets: []string{"go"}}, sim.Step{At: at + 2200*time.Millisecond, Operation: sim.Cancel},
			sim.Step{At: at + 2300*time.Millisecond, Operation: sim.MovePin, Targets: []string{"w1"}}, sim.Step{At: at + 2500*time.Millisecond, Operation: sim.MovePin, Targets: []string{"w2"}},
			sim.Step{At: at + 2700*time.Millisecond, Operation: sim.ReleasePin}, sim.Step{At: at + 2900*time.Millisecond, Operation: sim.ReleasePin},
		)
	}
	p.Steps = append(p.Steps,
		sim.Step{At: s, Operation: sim.SetWorkflow, Targets: []string{"hard", "repin"}}, sim.Step{At: s, Operation: sim.Settings, Keep: true}, sim.Step{At: 2 * s, Operation: sim.RelabelWorker, Targets: []string{"w2"}},
		sim.Step{At: 2 * s, Operation: sim.ReplaceWorkflow}, sim.Step{At: 2 * s, Operation: sim.AddKey, Targets: []string{"key-2"}}, sim.Step{At: 2 * s, Operation: sim.AddAudit}, sim.Step{At: 2 * s, Operation: sim.RevokeToken}, sim.Step{At: 2 * s, Operation: sim.IssueToken}, sim.Step{At: 8 * s, Operation: sim.Backup}, sim.Step{At: 2 * s, Operation: sim.UseFilters}, sim.Step{At: 3 * s, Operation: sim.UseWebhook}, sim.Step{At: 13 * s, Operation: sim.Backup},
		sim.Step{At: 3 * s, For: 8 * s, Operation: sim.UseSchedules, Targets: []string{"soft"}}, sim.Step{At: 4 * s, For: 3 * s, Operation: sim.SecondTenant}, sim.Step{At: 5 * s, Operation: sim.UseRateLimits}, sim.Step{At: 13 * s, Operation: sim.UseRateLimits}, sim.Step{At: 6 * s, Operation: sim.UseDurableTasks}, sim.Step{At: 15 * s, Operation: sim.UseDurableTasks}, sim.Step{At: 4 * s, Operation: sim.RepeatTrigger, Targets: []string{"debounced"}}, sim.Step{At: 12 * s, Operation: sim.RepeatTrigger, Targets: []string{"idempotent"}}, sim.Step{At: 12 * s, For: 3 * s, Operation: sim.SecondTenant},
		sim.Step{At: s, For: 16 * s, Operation: sim.UseStickyKeys},
		sim.Step{At: 3 * s, For: 5 * s, Operation: sim.UseTopics},
		sim.Step{At: 3 * s, For: 2 * s, Operation: sim.Drain, Targets: []string{"w2"}}, sim.Step{At: 5 * s, For: s, Operation: sim.Pause, Targets: []string{"w3"}},
		sim.Step{At: 6 * s, For: s, Operation: sim.WorkerLeave, Targets: []string{"w2"}}, sim.Step{At: 9 * s, For: s, Operation: sim.WorkerCrash, Targets: []string{"w1"}},
		sim.Step{At: 11 * s, For: 7 * s, Operation: sim.WorkerCrash, Targets: []string{"w3"}}, sim.Step{At: 14 * s, For: 3 * s, Operation: sim.Crash, Targets: []string{"n1"}},
		sim.Step{At: 18 * s, For: 3 * s, Operation: sim.Crash, Targets: []string{"n2"}}, sim.Step{At: 18 * s, For: 3 * s, Operation: sim.Crash, Targets: []string{"n3"}},
	)
	if seed%4 == 1 { // the class has the same keys as the other workflows
		p.Steps = slices.DeleteFunc(p.Steps, func(x sim.Step) bool { return x.Operation == sim.UseStickyKeys })
		p.Steps = append(p.Steps, sim.Step{At: s, For: 16 * s, Operation: sim.UseStoredClass}, sim.Step{At: 13 * s, Operation: sim.WorkerHandOver, Targets: []string{"w2"}})
		p.Steps = append(p.Steps, sim.Step{For: 16 * s, Operation: sim.TakeMethodSteps}, sim.Step{At: s, For: 16 * s, Operation: sim.ParkOften}, sim.Step{For: 16 * s, Operation: sim.UseStoredLists})
		if p.StoreClass(); seed%8 == 5 {
			p.DeclareFolder(history.Soft)
			p.Steps = append(p.Steps, sim.Step{At: s, For: 16 * s, Operation: sim.UseFolders}, sim.Step{At: s, For: 16 * s, Operation: sim.UsePorts})
			for i := range p.Workers {
				p.Workers[i].Resource = &sim.ResourcePlan{Total: 8}
			}
		}
	}
	// Freeze the workers, so that they don't connect to another node before the leader has noticed that their node is
	// gone.
	for _, host := range []string{"w1", "w2", "w3"} {
		p.Steps = append(p.Steps, sim.Step{At: 17900 * time.Millisecond, For: 8 * s, Operation: sim.WorkerFreeze, Targets: []string{host}})
	}
	p.Sort()
	return p
}
