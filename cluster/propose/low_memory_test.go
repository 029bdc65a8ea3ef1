package propose

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The table must contain every kind of command, so that nobody adds one without considering memory.
func TestReserveOfEachCommand(t *testing.T) {
	const tenant, id = "00000000-0000-4000-8000-000000000001", "00000000-0000-7000-8000-000000000002"
	definition := func(name string) []byte {
		d, err := proto.Marshal(&limpetv1.WorkflowDefinition{
			Name: name, EventTriggers: []string{"order:" + name}, Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: name + ":t"}},
		})
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	m := fsm.NewMachine()
	out := m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1, Wall: 1}, Commands: []fsm.Command{
		{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, TenantName: "default", ClusterId: "c", KeyId: "k", Key: []byte("key"), Level: state.NewestLevel}}},
		{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: id, VersionId: id, Definition: definition("known")}}},
	}})
	for _, r := range out.Results {
		if r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
	}
	event := func(key string) *limpetv1.Command_PushEvents {
		return &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{{Key: key}}}}
	}
	put := func(name string) *limpetv1.Command_PutWorkflow {
		return &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, Definition: definition(name)}}
	}
	seen := map[string]bool{}
	for _, c := range []struct {
		name        string
		cmd         *limpetv1.Command
		short, long memoryReserve // expected reserve for a command of 100 bytes and of 1 MiB
	}{
		{"a new run", &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: []*limpetv1.RunSpec{{}}}}}, reserveLarge, reserveLarge},
		{"a child of a run that has begun", &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: []*limpetv1.RunSpec{{ParentTaskRunId: "p"}}}}}, reserveSmall, reserveSmall},
		{"a replay", &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{Ids: []string{"a"}}}}, reserveLarge, reserveLarge},
		{"an event that starts a run", &limpetv1.Command{Kind: event("order:known")}, reserveLarge, reserveLarge},
		{"an event that tasks may wait for", &limpetv1.Command{Kind: event("order:other")}, reserveSmall, reserveSmall},
		{"a schedule that starts a run", &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{Tick: 1}}}, reserveLarge, reserveLarge},
		{"a schedule that finds its next time", &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{Next: 1}}}, reserveNone, reserveNone},
		{"log lines", &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{}}, reserveSmall, reserveSmall},
		{"chunks of a stream", &limpetv1.Command{Kind: &limpetv1.Command_PutChunks{}}, reserveSmall, reserveSmall},

		{"a workflow", &limpetv1.Command{Kind: put("new")}, reserveNone, reserveLarge},
		{"a workflow that is registered again", &limpetv1.Command{Kind: put("known")}, reserveNone, reserveNone},
		{"a forgotten step", &limpetv1.Command{Kind: &limpetv1.Command_ForgetStep{}}, reserveNone, reserveLarge},
		{"a note", &limpetv1.Command{Kind: &limpetv1.Command_PutNote{}}, reserveNone, reserveSmall},
		{"settled calls", &limpetv1.Command{Kind: &limpetv1.Command_SettleHeldCalls{}}, reserveNone, reserveNone},
		{"unused steps", &limpetv1.Command{Kind: &limpetv1.Command_MarkUnusedSteps{}}, reserveNone, reserveNone},
		{"schedules", &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{}}, reserveNone, reserveLarge},
		{"a filter", &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{}}, reserveNone, reserveLarge},
		{"a webhook", &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{}}, reserveNone, reserveLarge},
		{"a worker", &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{}}, reserveNone, reserveSmall},
		{"a step of a method", &limpetv1.Command{Kind: &limpetv1.Command_PutStep{}}, reserveNone, reserveSmall},
		{"labels of a worker", &limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{}}, reserveNone, reserveSmall},

		{"child runs of a durable task", &limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{}}}, reserveSmall, reserveSmall},
		{"a durable task that runs again", &limpetv1.Command{Kind: &limpetv1.Command_BranchTask{BranchTask: &limpetv1.BranchTask{}}}, reserveLarge, reserveLarge},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_AddWait{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_AddMemo{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_SetMemo{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_EvictTask{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RestoreTask{}}, reserveNone, reserveNone},

		// Commands that end work, or that operators need to run the cluster, are accepted even if memory is short.
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_MovePin{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_JudgeCondition{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_Assign{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportExit{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteFilter{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteWebhook{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PutKey{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PutRateLimit{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteRateLimit{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PauseRateLimit{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ResumeRateLimit{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReleaseKey{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_EvictStickyKey{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_RenewFence{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PutFolder{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ConfirmRemovedFolders{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportDiskSpace{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ClaimResource{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ReportTraffic{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ForgetDisk{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_PublishMessages{}}, reserveSmall, reserveSmall},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_UploadPayload{}}, reserveSmall, reserveSmall},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ResetTopic{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{}}}, reserveLarge, reserveLarge},
		{"the deletion of an upload", &limpetv1.Command{Kind: &limpetv1.Command_UploadListPart{}}, reserveNone, reserveNone},
		{"items for an import", &limpetv1.Command{Kind: &limpetv1.Command_UploadListPart{UploadListPart: &limpetv1.UploadListPart{
			Part: &limpetv1.ListPart{Changes: []*limpetv1.FieldChange{{}}},
		}}}, reserveLarge, reserveLarge},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteStoredKeys{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_ParkKeys{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_LoadKeys{}}, reserveNone, reserveNone},
		{"", &limpetv1.Command{Kind: &limpetv1.Command_DeleteTopic{}}, reserveNone, reserveNone},
	} {
		r := c.cmd.ProtoReflect()
		kind := string(r.WhichOneof(r.Descriptor().Oneofs().ByName("kind")).Name())
		seen[kind] = true
		for size, want := range map[int]memoryReserve{100: c.short, 1 << 20: c.long} {
			if got := reserveFor(c.cmd, size, m.View); got != want {
				t.Errorf("%s %s of %d bytes got reserve %d, want %d", kind, c.name, size, got, want)
			}
		}
	}
	kinds := (&limpetv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		if name := string(kinds.Get(i).Name()); !seen[name] {
			t.Errorf("%s is not in the table: say whether it passes when memory is short", name)
		}
	}
}

func TestNodeWithTheLeastFreeMemoryDecides(t *testing.T) {
	own := clusterapi.Memory{Node: "a", Limit: 1000, Used: 500}
	now := time.Unix(1, 0)
	for _, c := range []struct {
		name    string
		others  []clusterapi.Memory
		age     time.Duration
		more    int
		grown   int // growth of the state since the other nodes reported their memory
		keep    memoryReserve
		refuses string // name of the node that is short of memory
	}{
		{name: "enough memory on all nodes", others: []clusterapi.Memory{{Node: "b", Limit: 1000, Used: 600}}, more: 100, keep: reserveLarge},
		{name: "exactly the limit for new work", more: 200, keep: reserveLarge},
		{name: "exactly the limit for running work", more: 300, keep: reserveSmall},
		{name: "the leader is full", more: 201, keep: reserveLarge, refuses: "a"},
		{name: "running work may use more", more: 201, keep: reserveSmall},
		{name: "running work may not use everything", more: 301, keep: reserveSmall, refuses: "a"},
		{name: "commands that free memory are always accepted", more: 1e6, keep: reserveNone},
		{name: "a small follower", others: []clusterapi.Memory{{Node: "b", Limit: 5000, Used: 600}, {Node: "c", Limit: 100, Used: 60}}, more: 11, keep: reserveLarge, refuses: "c"},
		{name: "a follower that has grown since", others: []clusterapi.Memory{{Node: "b", Limit: 1000, Used: 600}}, grown: 101, keep: reserveLarge, refuses: "b"},
		{name: "a follower whose state has shrunk since", others: []clusterapi.Memory{{Node: "b", Limit: 1000, Used: 701}}, grown: -7, keep: reserveLarge, refuses: "b"},
		{name: "the oldest report that counts", others: []clusterapi.Memory{{Node: "b", Limit: 1000, Used: 900}}, age: maxMemoryReportAge, keep: reserveLarge, refuses: "b"},
		{name: "a follower without a limit", others: []clusterapi.Memory{{Node: "b", Used: 600}}, more: 100, keep: reserveLarge},
		{name: "a follower that is silent", others: []clusterapi.Memory{{Node: "b", Limit: 1000, Used: 900}}, age: maxMemoryReportAge + 1, keep: reserveLarge},
	} {
		m := memoryGuard{ownMemory: func() clusterapi.Memory { return own }}
		for _, o := range c.others {
			m.recordReport(o, 7, now.Add(-c.age))
		}
		err := m.checkFreeMemory(c.keep, c.more, 7+c.grown, now)
		if err != nil {
			if got := err.Node; got != c.refuses || !strings.Contains(err.Error(), "node "+c.refuses) {
				t.Errorf("%s: %v, want a refusal for %q", c.name, err, c.refuses)
			}
		} else if c.refuses != "" {
			t.Errorf("%s: accepted, want a refusal for %s", c.name, c.refuses)
		}
	}
	if err := new(memoryGuard).checkFreeMemory(reserveLarge, 1e9, 0, now); err != nil {
		t.Errorf("without a known limit: %v", err)
	}
}

// Finished runs are removed from the state only when an entry is applied. So a leader that refuses all commands for
// lack of memory must still make entries.
func TestLeaderMakesEmptyEntriesWhileItRefusesWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		cfg := l.newConfig(nil)
		used := uint64(900)
		cfg.Memory = func() clusterapi.Memory { return clusterapi.Memory{Node: "a", Limit: 1000, Used: used} }
		p := New(cfg)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { _ = p.Run(ctx) }()
		go func() { _ = p.Collect(ctx) }()
		f := forward.New(forward.Config{Find: func(context.Context) forward.Route { return localRoute{p} }, ResendAfter: time.Second, MaxWaiting: 1000})
		l.onResults = f.Answer
		go f.Run(ctx)
		for range 100 {
			_, err := f.Propose(ctx, forward.Forever, newTrigger())
			if short, ok := errors.AsType[*clusterapi.MemoryError](err); !ok || !errors.Is(err, clusterapi.ErrOverloaded) || short.Node != "a" || short.After != memoryRetryAfter {
				t.Fatalf("got error %v for a new run, want a MemoryError for node a", err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if entries, commands := l.countProposed(); entries < 3 || entries > 5 || commands != 0 {
			t.Errorf("got %d entries with %d commands in a second of refusals, want 3 to 5 without commands", entries, commands)
		}
		if _, err := f.Propose(ctx, forward.Forever, newReport()); err != nil {
			t.Errorf("got error %v for a report", err)
		}
		used = 100
		if _, err := f.Propose(ctx, forward.Forever, newTrigger()); err != nil {
			t.Errorf("got error %v for a run with enough memory", err)
		}
		// The data of unfinished runs has a limit of its own. An input that exceeds it must be refused before it gets
		// into the log.
		_, before := l.countProposed()
		for most, refused := range map[int64]bool{1 << 20: true, 4 << 20: false} {
			change := &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveBytes: most}}}}
			if _, err := f.Propose(ctx, forward.Forever, change); err != nil {
				t.Fatal(err)
			}
			big := newTrigger()
			big.GetTriggerRuns().GetRuns()[0].Input = make([]byte, 2<<20)
			limits := clusterapi.Memory{Node: "a", Limit: 1 << 40}
			p.memory.ownMemory = func() clusterapi.Memory { return limits }
			_, err := f.Propose(ctx, forward.Forever, big)
			if short, ok := errors.AsType[*clusterapi.MemoryError](err); ok != refused || (ok && (short.MaxPayloads != uint64(most) || !strings.Contains(short.Error(), "max-live-bytes"))) {
				t.Errorf("got error %[2]v for an input of 2 MiB with a limit of %[1]d bytes", most, err)
			}
		}
		if _, after := l.countProposed(); after != before+3 {
			t.Errorf("got %d more commands, want 3: 2 settings and the accepted run", after-before)
		}
		cancel()
		synctest.Wait()
	})
}

// sizedOffer returns an offer whose encoded command has the given size. Its data can't be decoded.
func sizedOffer(cmd fsm.Command, size int) forward.Offer {
	return forward.Offer{Command: cmd, Data: make([]byte, size)}
}

// A command counts as used memory as soon as the leader accepts it. This includes earlier commands of the same message.
func TestAcceptedCommandsCountAsUsedMemory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		l := newFakeLog(time.Hour)
		applied := newTrigger()
		applied.Remember = true
		l.machine.ApplyCommands([]fsm.Command{applied})
		p := New(l.newConfig(nil))
		follower := clusterapi.Memory{Node: "b", Limit: 1000, Used: 400}
		p.RecordMemory(follower)
		queued := sizedOffer(newTrigger(), 100)
		if got := p.Enqueue([]forward.Offer{queued}); len(got) != 0 {
			t.Fatalf("got refusals %v with enough memory", got)
		}
		resent := sizedOffer(newTrigger(), 1000)
		resent.Resent = true
		offers := []forward.Offer{
			sizedOffer(newTrigger(), 100),
			sizedOffer(newTrigger(), 101), // refused
			sizedOffer(newTrigger(), 100), // reaches the limit for new work
			sizedOffer(newTrigger(), 1),   // refused
			sizedOffer(newChildTrigger(), 100),
			sizedOffer(newChildTrigger(), 1), // refused
			sizedOffer(newReport(), 1000), resent, queued, sizedOffer(applied, 1000),
		}
		var want []string
		for _, i := range []int{1, 3, 5} {
			want = append(want, string(offers[i].Command.GetRequestId()))
		}
		got := p.Enqueue(offers)
		if len(got) != 1 || !slices.Equal(got[0].IDs, want) {
			t.Fatalf("got refusals %v, want one for %q", got, want)
		}
		if r := got[0]; r.Reason != limpetv1.PeerRefused_SATURATED || r.After != memoryRetryAfter || r.Memory == nil || r.Memory.Memory != follower {
			t.Errorf("got refusal %+v, want one with the memory of node b and a retry time", r)
		}
	})
}

func TestOnlyLargeInputsOfNewRunsAreRefusedForTheLimitOnPayloads(t *testing.T) {
	const limit = 1 << 20
	withKey := newTrigger()
	withKey.GetTriggerRuns().Runs = []*limpetv1.RunSpec{{}, {Verdict: &limpetv1.Verdict{Key: "order-1"}}}
	for name, c := range map[string]struct {
		queued  int // bytes in the queue
		offer   forward.Offer
		refused bool
	}{
		"exactly the limit":      {limit - largeCommandBytes, sizedOffer(newTrigger(), largeCommandBytes), false},
		"one byte more":          {limit - largeCommandBytes + 1, sizedOffer(newTrigger(), largeCommandBytes), true},
		"a small input":          {limit, sizedOffer(newTrigger(), largeCommandBytes-1), false},
		"a run that may exist":   {limit, sizedOffer(withKey, largeCommandBytes), false},
		"a child run":            {limit, sizedOffer(newChildTrigger(), largeCommandBytes), false},
		"the output of a task":   {limit, sizedOffer(newReport(), largeCommandBytes), false},
		"a command without runs": {limit, sizedOffer(&limpetv1.Command{Kind: &limpetv1.Command_PutFilter{}}, largeCommandBytes), false},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			l := newFakeLog(time.Hour)
			l.machine.ApplyCommands([]fsm.Command{{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveBytes: limit}}}}})
			cfg := l.newConfig(nil)
			cfg.Memory = func() clusterapi.Memory { return clusterapi.Memory{Node: "a", Limit: 1 << 40} }
			p := New(cfg)
			p.RecordMemory(clusterapi.Memory{Node: "smallest", Limit: 1 << 30})
			got := p.Enqueue([]forward.Offer{sizedOffer(newReport(), c.queued), c.offer})
			if (len(got) > 0) != c.refused || (c.refused && (got[0].Memory.MaxPayloads != limit || got[0].Memory.Node != "smallest")) {
				t.Errorf("%s: got refusals %+v, want a refusal with the limit and the smallest node: %t", name, got, c.refused)
			}
		})
	}
}

// The garbage collector can end while the leader examines a command. The limit on payloads is then no reason to refuse it.
func TestMemoryThatIsFreedDuringTheCheckCausesNoRefusalForPayloads(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cfg, used, reads := newFakeLog(time.Hour).newConfig(nil), uint64(0), 0
		cfg.Memory = func() clusterapi.Memory {
			defer func() { used, reads = 0, reads+1 }()
			return clusterapi.Memory{Node: "a", Limit: 1000, Used: used}
		}
		p := New(cfg)
		used, reads = 900, 0
		got := p.Enqueue([]forward.Offer{{Command: newTrigger()}})
		if reads < 2 {
			t.Fatalf("the memory was read %d times, so it wasn't freed during the check", reads)
		}
		if len(got) > 0 {
			t.Errorf("got the refusal %v, although the state has no payloads", got[0].Memory)
		}
	})
}

// The leader derives the limit on payloads from the smallest node, and may raise it only if it knows all nodes.
func TestSmallestMemory(t *testing.T) {
	for name, c := range map[string]struct {
		own     uint64
		reports []clusterapi.Memory
		want    uint64
		all     bool
	}{
		"the leader is the smallest":     {100, []clusterapi.Memory{{Node: "b", Limit: 300}, {Node: "c", Limit: 200}}, 100, true},
		"a follower is the smallest":     {400, []clusterapi.Memory{{Node: "b", Limit: 300}, {Node: "c", Limit: 200}}, 200, true},
		"nodes without a limit":          {0, []clusterapi.Memory{{Node: "b", Limit: 300}, {Node: "c"}}, 300, true},
		"a follower has not reported":    {400, []clusterapi.Memory{{Node: "b", Limit: 300}}, 300, false},
		"a follower has got more memory": {400, []clusterapi.Memory{{Node: "b", Limit: 100}, {Node: "c"}, {Node: "b", Limit: 500}}, 400, true},
	} {
		cfg := newFakeLog(time.Hour).newConfig(nil)
		cfg.Memory = func() clusterapi.Memory { return clusterapi.Memory{Node: "a", Limit: c.own} }
		p := New(cfg)
		for _, r := range c.reports {
			p.RecordMemory(r)
		}
		if got, all := p.SmallestMemory([]string{"b", "c"}); got != c.want || all != c.all {
			t.Errorf("%s: got %d and %t, want %d and %t", name, got, all, c.want, c.all)
		}
	}
}

// Two operators, or an operator and the leader, may change different settings at the same time. Neither change may be
// lost.
func TestChangesOfDifferentSettingsAreAllKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		change := func(to *limpetv1.Settings, names ...string) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: to, Changed: names}}}
		}
		cmds := append(newCommands(0, 3), change(&limpetv1.Settings{RetentionRuns: 7, MaxRequeues: 99}, "retention_runs"), change(&limpetv1.Settings{MaxLiveRuns: 8}, "max_live_runs"))
		for i, cmd := range append(cmds, newCommands(3, 20)...) {
			if cmd.RequestId == nil {
				cmd.RequestId = []byte{byte(i)}
			}
			p.Enqueue(newOffers([]fsm.Command{cmd}))
		}
		time.Sleep(time.Second)
		end()
		have := l.state().Settings()
		if have.RetentionRuns != 7 || have.MaxLiveRuns != 8 || have.MaxRequeues == 99 || have.SoftPatience == 0 {
			t.Errorf("got settings %+v, want RetentionRuns 7, MaxLiveRuns 8 and defaults", have)
		}
		if got := l.state().Counts().Workers; got != 23 {
			t.Errorf("got %d workers, want 23", got)
		}
	})
}

func TestStoredKeysCountAsState(t *testing.T) {
	s := state.New()
	k := &state.StoredKey{ID: state.NewKeyID("t", "chat", "17"), Version: "v", Values: []state.StoredField{{Name: "n", Parts: []string{"1"}}}}
	before := StateBytes(s.View)
	s.SetStoredKey(k)
	if got := StateBytes(s.View) - before; got != k.Cost() {
		t.Errorf("the state has grown by %d bytes, want %d", got, k.Cost())
	}
}

func TestOnlyACommitThatGrowsItsKeyNeedsFreeMemory(t *testing.T) {
	s, id := state.New(), state.NewKeyID("t", "chat", "17")
	s.SetStoredKey(&state.StoredKey{ID: id, Version: "v1", Values: []state.StoredField{{Name: "n", Parts: []string{"10"}}}})
	view := s.Past(&state.Archived{
		Run:   &state.Run{ID: "r", Sticky: &state.RunKey{ID: id}},
		Tasks: []*state.TaskRun{{ID: "r", Run: "r", Commits: true}},
	})
	for value, want := range map[string]memoryReserve{"1": reserveNone, "20": reserveNone, "100": reserveSmall} {
		commit := &limpetv1.Commit{
			BaseVersion: "v1", Version: "v2", Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: value}},
		}
		cmd := &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TaskRunId: "r", Commit: commit}}}
		if got := reserveFor(cmd, len(value), func() state.View { return view }); got != want {
			t.Errorf("from 10 to %s: got the reserve %d, want %d", value, got, want)
		}
	}
}
