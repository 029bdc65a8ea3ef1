package fsm_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Each file in testdata/promise checks one promise of the documentation about sticky assignment. It needs only the
// state machine and the scheduler. A line is a command, or a query that starts with `?` and compares the state with the
// answer after `=>`.
//
//	workflow NAME SOFT|HARD|NONE TASK[<PARENT,PARENT][:opt=value;opt=value] ...
//	worker NAME SLOTS [label=value] WORKFLOW ...   register and attach
//	trigger RUN WORKFLOW [parent=RUN.TASK] [desired=WORKER] [key=K] [label=k:v]
//	start|complete|fail|give-up RUN.TASK [ATTEMPT] [output=JSON]
//	fail-finally RUN.TASK | fail-for RUN.TASK 5s   fail without a retry, or ask for this delay
//	detach|attach|lose|pause|resume|drain|leave WORKER
//	cancel RUN[.TASK] | release RUN | sleep 5s
//	replay|retry RUN[.TASK] ... [latest] [restart|continue] | archive   archive moves all finished runs to the history
//	? replayed   the task runs that the last command has started again
//	cancel-children on|off | push KEY [scope=SCOPE] [JSON] | refresh RUN.TASK 5s | release-slot RUN.TASK
//	register NAME SLOTS ...   without attaching; identity=I incarnation=P generation=G
//	exit WORKER | leave WORKER INCARNATION | own-drain WORKER INCARNATION | drain WORKER 10s | move RUN WORKER | on-lost WORKFLOW wait|fail|repin
//	hold WORKFLOW [ttl=1m] [drop-crons] [drop-scheduled] | let-go WORKFLOW   pause and unpause it | delete WORKFLOW
//	cleanup WORKFLOW [FREE] | freed RUN   set the cleanup workflow; complete the latest cleanup run of a run
//	rate KEY UNITS WINDOW   set a rate limit; tasks have the options rate=KEY, limit=MAX[/STRATEGY], runlimit=... and batch=SIZE/INTERVAL
//	restore-backup   continue from a snapshot in a new era; verifyReplay fails afterwards, because this is no log entry
//	no-scheduler | assign RUN.TASK WORKER [move|borrow] | suspect NODE KEEP | own-mode WORKER MODE | label WORKER KEY=VALUE
//	? worker W | ? drain W | ? audit | ? lease W | ? slots W | ? labels W | ? woken
//	trigger ... sticky=SPACE/KEY [release] | worker ... keys.SPACE=max=2,free=forget   see key_binding_test.go
//	worker ... shared-slots=N class.SPACE=VERSION[,no-evict][,keeps][,shared/METHOD][,once/METHOD]   for tasks with the option shared, and options of classes
//	commit RUN.TASK CHANGE ... | ? state SPACE/KEY   see scenario_stored_test.go
//	? cleanups   the cleanup runs with their reasons and workers, oldest first
//	? RUN.TASK | ? RUN | ? pin RUN | ? refusal | ? fenced | ? why RUN.TASK | ? error RUN.TASK

var rewriteScenarioAnswers = flag.Bool("rewrite", false, "write the answers seen into the scenario files; commit only what you can explain")

func TestScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/promise/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenarios: %v", err)
	}
	for _, f := range files {
		name := strings.TrimSuffix(filepath.Base(f), ".txt")
		t.Run(name, func(t *testing.T) { playScenarioFile(t, f, state.NewestLevel) })
		if !*rewriteScenarioAnswers { // during an upgrade the cluster is at the first level, and must keep the promises too
			t.Run(name+" at the first level", func(t *testing.T) { playScenarioFile(t, f, state.FirstLevel) })
		}
	}
}

func playScenarioFile(t *testing.T, file string, level int32) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, level)}
	var out []string
	asked := 0
	for i, line := range strings.Split(strings.TrimRight(string(text), "\n"), "\n") {
		cmd, want, isQuery := strings.Cut(line, " => ")
		if strings.HasPrefix(line, "?") {
			asked++
			got := p.answerQuery(strings.Fields(cmd)[1:])
			if outer, _, nested := strings.Cut(want, "["); nested && level == state.FirstLevel && strings.HasSuffix(want, "]") {
				// At the first level, the state contains sentences in place of the underlying reasons, and of the reasons in the audit.
				if want = outer + "[...]"; cmd == "? audit" {
					want = outer[:strings.LastIndex(outer, " ")] + " ..."
				}
			}
			if *rewriteScenarioAnswers {
				line = cmd + " => " + got
			} else if level == state.FirstLevel && strings.HasPrefix(line, "? error ") {
				// At the first level, the state contains the error texts of earlier releases.
			} else if !isQuery || !matches(got, want) {
				t.Errorf("%s:%d: %s\n  got  %s\n  want %s", file, i+1, cmd, got, want)
			}
		} else if f := strings.Fields(line); len(f) > 0 && !strings.HasPrefix(line, "#") {
			p.play(f[0], f[1:])
		}
		out = append(out, line)
	}
	if asked == 0 {
		t.Errorf("%s has no query", file)
	}
	if *rewriteScenarioAnswers {
		if err := os.WriteFile(file, []byte(strings.Join(out, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	verifyReplay(t, p.testCluster)
}

// matches reports whether got equals want, in which `...` stands for any text.
func matches(got, want string) bool {
	parts := strings.Split(want, "...")
	if !strings.HasPrefix(got, parts[0]) {
		return false
	}
	got = got[len(parts[0]):]
	for _, p := range parts[1:] {
		i := strings.Index(got, p)
		if i < 0 {
			return false
		}
		got = got[i+len(p):]
	}
	return len(parts) > 1 || got == ""
}

// scenarioPlayer runs the commands and queries of scenario files.
type scenarioPlayer struct {
	*testCluster
	actionsOfWorkflows map[string][]string // workflow -> actions
}

func (p *scenarioPlayer) play(verb string, args []string) {
	p.t.Helper()
	switch verb {
	case "workflow":
		p.playWorkflow(args)
	case "worker":
		p.playWorker(args, true)
	case "register":
		p.playWorker(args, false)
	case "trigger":
		p.playTrigger(args)
	case "start", "complete", "fail", "give-up":
		name := map[string]string{"start": "started", "complete": "completed", "fail": "failed", "give-up": "cancelled"}[verb]
		attempt, text := int32(-1), ""
		if verb == "fail" {
			text = "boom"
		}
		for _, a := range args[1:] {
			if out, ok := strings.CutPrefix(a, "output="); ok {
				text = out
			} else {
				attempt = int32(atoi(p.t, a))
			}
		}
		p.reportTaskRun(name, args[0], attempt, text)
	case "fail-finally", "fail-for":
		report := reportCommand("failed", string(p.task(args[0]).ID), -1, "boom")
		if report.GetReportFailed().NoRetry = verb == "fail-finally"; verb == "fail-for" {
			report.GetReportFailed().RetryAfter = new(int64(parseDuration(p.t, args[1])))
		}
		p.apply(report)
	case "detach":
		p.detach(args[0])
	case "attach":
		p.attach(args[0], append(args[1:], "node-1")[0])
	case "lose":
		p.loseWorker(args[0])
	case "pause":
		p.changeWorkerMode(args[0], limpetv1.WorkerMode_WORKER_MODE_PAUSED)
	case "resume":
		p.changeWorkerMode(args[0], limpetv1.WorkerMode_WORKER_MODE_ACTIVE)
	case "drain":
		by := ""
		if len(args) > 1 {
			by = args[1]
		}
		p.drain(args[0], by)
	case "exit":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{
			TenantId: testTenant, WorkerId: p.id(args[0]), Incarnation: p.incarnation[args[0]], Reason: "killed",
		}}})
	case "move":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_MovePin{MovePin: &limpetv1.MovePin{
			TenantId: testTenant, RunId: p.id(args[0]), WorkerId: p.id(args[1]), Reason: "maintenance", Actor: "ops",
		}}})
	case "on-lost":
		o, _ := definition.ParseOnLost(args[1])
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
			TenantId: testTenant, Workflow: args[0], OnLost: limpetv1.OnLost(o), Actor: "ops",
		}}})
	case "leave":
		c := &limpetv1.RemoveWorker{TenantId: testTenant, WorkerId: p.id(args[0]), Incarnation: p.incarnation[args[0]]}
		if len(args) > 1 {
			c.Incarnation = args[1]
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: c}})
	case "own-drain":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: p.id(args[0]), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Deadline: int64(30 * time.Second),
			ByWorker: true, Incarnation: args[1],
		}}})
	case "cancel":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: testTenant, Ids: []string{p.idOf(args[0])}, Children: slices.Contains(args, "children"),
			DiscardState: slices.Contains(args, "discard-state"),
		}}})
	case "release":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{TenantId: testTenant, RunId: p.id(args[0]), Reason: "test"}}})
	case "cancel-children":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{CancelChildren: args[0] == "on"}}}})
	case "replay", "retry":
		p.apply(p.replayCommand(verb, args))
	case "archive":
		p.archive()
	case "push":
		e := &limpetv1.Event{Id: p.nextID(), Key: args[0], Wall: int64(p.now) + 1}
		for _, a := range args[1:] {
			if scope, ok := strings.CutPrefix(a, "scope="); ok {
				e.Scope = scope
			} else {
				e.Payload = append(e.Payload, a...)
			}
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: testTenant, Events: []*limpetv1.Event{e}}}})
	case "refresh":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{RefreshTimeout: &limpetv1.RefreshTimeout{
			TenantId: testTenant, TaskRunId: string(p.task(args[0]).ID), By: int64(parseDuration(p.t, args[1])),
		}}})
	case "release-slot":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{
			TenantId: testTenant, TaskRunId: string(p.task(args[0]).ID), Incarnation: p.incarnation[p.nameOf(string(p.task(args[0]).Worker))],
		}}})
	case "sleep":
		p.advance(parseDuration(p.t, args[0]))
	default:
		p.playOther(verb, args)
	}
}

func (p *scenarioPlayer) playOther(verb string, args []string) {
	p.t.Helper()
	switch verb {
	case "no-scheduler":
		p.withoutScheduler = true
	case "assign":
		c := fsm.NewAssign(p.task(args[0]), p.worker(args[1]), "BY_HAND", slices.Contains(args, "move"))
		c.GetAssign().Borrow = slices.Contains(args, "borrow")
		p.apply(c)
	case "suspect":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: &limpetv1.SuspectSessions{
			Node: args[0], Reason: "it is gone", Why: fsm.ReasonToProto(cause.Quote("it is gone")), KeepPrefix: append(args[1:], "")[0],
		}}})
	case "hold", "let-go":
		c := &limpetv1.PauseWorkflow{TenantId: testTenant, Workflow: args[0], Paused: verb == "hold", Actor: "ops"}
		for _, a := range args[1:] {
			if ttl, ok := strings.CutPrefix(a, "ttl="); ok {
				c.QueueTtl = new(int64(parseDuration(p.t, ttl)))
			}
			c.DropCrons, c.DropScheduled = c.DropCrons || a == "drop-crons", c.DropScheduled || a == "drop-scheduled"
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: c}})
	case "restore-backup":
		p.m = restoreFromSnapshot(p.t, p.m)
		p.checkStep(func() fsm.Outcome {
			p.m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: p.nextID(), Era: p.m.Peek().Era() + 1, Wall: int64(p.now) + int64(p.wallAhead) + 1})
			return fsm.Outcome{}
		})
		p.apply()
	case "rate":
		p.apply(putRateLimitCommand(args[0], int64(atoi(p.t, args[1])), parseDuration(p.t, args[2])))
	case "cleanup":
		p.apply(setCleanup(args[0], append(args[1:], "")[0]))
	case "freed":
		r, _ := p.m.Peek().Run(state.RunID(p.id(args[0])))
		p.apply(reportCommand("completed", string(r.CleanupRun), -1, ""))
	case "delete":
		c := deletion(args[0])
		c.Force = true
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: c}})
	case "own-mode":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: p.id(args[0]), Mode: limpetv1.WorkerMode(limpetv1.WorkerMode_value["WORKER_MODE_"+args[1]]),
			ByWorker: true, Incarnation: p.incarnation[args[0]],
		}}})
	case "label":
		c := &limpetv1.PutWorkerLabels{TenantId: testTenant, WorkerId: p.id(args[0]), Incarnation: p.incarnation[args[0]]}
		for _, a := range args[1:] {
			k, v, _ := strings.Cut(a, "=")
			c.Labels = append(c.Labels, &limpetv1.Label{Key: k, Text: v})
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: c}})
	default:
		if !p.playDurable(verb, args) && !p.playStickyKey(verb, args) && !p.playStored(verb, args) && !p.playFolder(verb, args) && !p.playPort(verb, args) && !p.playResource(verb, args) {
			p.t.Fatalf("unknown verb %q", verb)
		}
	}
}

// idOf returns the ID of the run RUN or the task run RUN.TASK.
func (p *scenarioPlayer) idOf(name string) string {
	if strings.Contains(name, ".") {
		return string(p.task(name).ID)
	}
	return p.id(name)
}

func (p *scenarioPlayer) playWorkflow(args []string) {
	var tasks []taskSpec
	for _, a := range args[2:] {
		spec, opts, _ := strings.Cut(a, ":")
		name, parents, hasParents := strings.Cut(spec, "<")
		t := taskSpec{name: name, opts: map[string]string{}}
		if hasParents {
			t.parents = strings.Split(parents, ",")
		}
		for o := range strings.SplitSeq(opts, ";") {
			k, v, _ := strings.Cut(o, "=")
			t.opts[k] = v
			if v == "" {
				t.opts[k] = "yes"
			}
		}
		tasks = append(tasks, t)
		if p.actionsOfWorkflows == nil {
			p.actionsOfWorkflows = map[string][]string{}
		}
		p.actionsOfWorkflows[args[0]] = append(p.actionsOfWorkflows[args[0]], args[0]+":"+name)
		if t.opts["stored"] != "" {
			p.actionsOfWorkflows[args[0]] = append(p.actionsOfWorkflows[args[0]], args[0]+":"+name+limpetv1.StoredActionSuffix)
		}
	}
	p.registerWorkflow(args[0], limpetv1.Strategy(limpetv1.Strategy_value["STRATEGY_"+args[1]]), tasks)
}

func (p *scenarioPlayer) playWorker(args []string, attach bool) {
	var actions []string
	var labels []*limpetv1.Label
	reg := &limpetv1.RegisterWorker{WorkerId: p.nextID(), Name: args[0]}
	for _, a := range args[2:] {
		k, v, ok := strings.Cut(a, "=")
		switch k {
		case "identity":
			reg.Identity = v
			continue
		case "generation":
			reg.Generation = v
			continue
		case "incarnation":
			reg.Incarnation = v
			continue
		case "disk-id":
			reg.Disk = v
			continue
		case "shared-slots":
			reg.Slots = []*limpetv1.SlotRequest{{Type: limpetv1.SharedSlotType, Units: int32(atoi(p.t, v))}}
			continue
		}
		if space, isClass := strings.CutPrefix(k, "class."); isClass {
			words := strings.Split(v, ",")
			reg.Classes = append(reg.Classes, &limpetv1.WorkerClass{
				Space: space, Version: int32(atoi(p.t, words[0])), NeverEvicts: slices.Contains(words, "no-evict"), KeepsUntilIdle: slices.Contains(words, "keeps"),
				Unrecorded: slices.Contains(words, "unrecorded"), Folder: p.parseFolderOptions(words), Ports: p.parsePortOptions(words),
				Resource: p.parseResourceOptions(words), Stored: p.parseStoredOptions(words),
			})
			for class, i := reg.GetClasses()[len(reg.GetClasses())-1], 1; i < len(words); i++ {
				if name, isShared := strings.CutPrefix(words[i], "shared/"); isShared {
					class.SharedMethods = append(class.SharedMethods, name)
				} else if name, isOnce := strings.CutPrefix(words[i], "once/"); isOnce {
					class.AtMostOnceMethods = append(class.AtMostOnceMethods, name)
				}
			}
			continue
		}
		if space, isKeys := strings.CutPrefix(k, "keys."); isKeys {
			k, v = limpetv1.StickyKeyPrefix+space, strings.ReplaceAll(v, ",", " ")
		}
		if ok {
			labels = append(labels, &limpetv1.Label{Key: k, Text: v})
			continue
		}
		if strings.Contains(a, ":") { // one action
			actions = append(actions, a)
			continue
		}
		actions = append(actions, p.actionsOfWorkflows[a]...)
	}
	slices.Sort(actions)
	reg.Labels, reg.Actions = labels, actions
	reg.Slots = slices.Insert(reg.Slots, 0, &limpetv1.SlotRequest{Type: "default", Units: int32(atoi(p.t, args[1]))})
	if p.registerWorker(reg).Refusal == nil && attach {
		p.attach(args[0], "node-1")
	}
}

func (p *scenarioPlayer) playTrigger(args []string) {
	spec := &limpetv1.RunSpec{RunId: p.nextID(), Workflow: args[1], Input: []byte(`{}`)}
	for _, a := range args[2:] {
		k, v, _ := strings.Cut(a, "=")
		switch k {
		case "parent":
			t := p.task(v)
			spec.ParentRunId, spec.ParentTaskRunId = string(t.Run), string(t.ID)
		case "desired":
			spec.DesiredWorker = p.id(v)
		case "key":
			spec.ChildKey = v
		case "step": // the first call of this step of the parent
			spec.ChildKey, spec.ChildIndex = p.stepID(spec.GetParentRunId(), v)+"-0-hash", 1<<30
		case "sticky":
			spec.Verdict = p.stickyKeyVerdict(args[1], v, slices.Contains(args, "release"))
			if p.m.Peek().MustVersion(state.VersionID(spec.GetVerdict().GetVersionId())).IsMethod() { // a replay reads the key again
				spec.Input = fmt.Appendf(nil, `{"key":%q}`, spec.GetVerdict().GetStickyKey().GetKey())
			}
		case "ticket": // its fence
			spec.User, spec.TicketFence = "ada", int64(atoi(p.t, v))
		case "on-lost":
			o, _ := definition.ParseOnLost(v)
			spec.OnLost = limpetv1.OnLost(o)
		case "priority":
			spec.Priority = int32(atoi(p.t, v))
		case "label":
			lk, lv, _ := strings.Cut(v, ":")
			spec.Labels = []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: lk, Text: lv}, Required: true, Weight: 100}}
		}
	}
	if res := p.triggerWithRecord(spec); res.Refusal == nil {
		p.names[args[0]] = res.IDs[0]
	}
}

func (p *scenarioPlayer) answerQuery(args []string) string {
	v := p.m.Peek()
	switch args[0] {
	case "refusal":
		return p.namesForIDs(describeRefusal(p.last.Refusal))
	case "fenced":
		return fmt.Sprint(p.fencedReportCount)
	case "pin":
		pin, ok := v.Pin(state.RunID(p.id(args[1])))
		if !ok {
			return "none"
		}
		return fmt.Sprintf("%s %s (%s) moves=%d overflows=%d", pin.Strategy, p.nameOf(string(pin.Worker)), pin.Cause, pin.Moves, pin.Overflows)
	case "why":
		return p.namesForIDs(describeWaitReason(v, p.task(args[1])))
	case "error":
		return p.namesForIDs(describeEndReason(p.task(args[1])))
	case "worker":
		w := p.worker(args[1])
		s := fmt.Sprintf("%s epoch=%d %s", w.Lease.State, w.Lease.Epoch, w.Mode)
		if w.Drained {
			s += " drained"
		}
		if w.QuietUntil != 0 {
			s += " quiet"
		}
		return s
	case "drain":
		d := fsm.DrainOf(v, p.worker(args[1]), 10)
		var s strings.Builder
		fmt.Fprintf(&s, "drained=%t deadline=%s eta=%s", d.Drained, d.Deadline, d.ETA)
		if d.UnsavedKeys > 0 {
			fmt.Fprintf(&s, " unsaved=%d", d.UnsavedKeys)
		}
		for _, b := range d.Blockers {
			s.WriteString(" run:" + p.nameOf(string(b.Run.ID)))
			if b.Task != nil {
				s.WriteString("." + v.Task(b.Task).Name)
			}
		}
		return s.String()
	case "audit":
		var s []string
		for _, a := range v.Audits(testTenant, 0) {
			s = append(s, fmt.Sprintf("%s %s %s %s->%s %s", a.Actor, a.Action, a.Target, a.From, a.To, a.Reason+describeReason(a.Why)))
		}
		return p.namesForIDs(strings.Join(s, "; "))
	case "key", "keys", "frees", "gets", "instance":
		return p.namesForIDs(p.answerKeyQuery(args))
	case "state", "timers", "input", "is-stored", "events", "position", "place", "lists":
		return p.namesForIDs(p.answerStoredQuery(args))
	case "folder", "disk", "delay":
		return p.answerFolderQuery(args)
	case "deletion":
		return p.describeDeletion(testKeyID(args[1]))
	case "holds", "need":
		return p.namesForIDs(p.answerResourceQuery(args))
	case "route":
		return p.namesForIDs(p.describeRoute(args[1]))
	case "call-id":
		return p.namesForIDs(fsm.CallID(v, v.MustRun(state.RunID(p.id(args[1])))))
	case "held":
		return p.describeHeldCalls()
	case "note":
		return describeNote(v, args[1])
	case "steps-refused":
		return fmt.Sprint(fsm.WhyStepsAreRefused(v, p.task(args[1])) != nil)
	case "method-steps":
		return describeMethodSteps(p.m.Peek(), p.task(args[1]).ID)
	case "cleanups":
		return p.describeCleanupRuns()
	case "steps":
		return p.namesForIDs(p.describeSteps(p.task(args[1])))
	case "retries":
		return fmt.Sprint(v.RetryCount(p.task(args[1]).ID, p.task(args[1]).Attempt))
	case "result":
		return p.namesForIDs(fmt.Sprintf("%s %t", strings.Join(p.last.IDs, " "), p.last.Ignored))
	case "replayed":
		return p.describeReplayed()
	case "same":
		return fmt.Sprint(p.names[args[1]] == p.names[args[2]])
	case "lease", "slots", "labels":
		return p.answerWorkerQuery(args[0], p.worker(args[1]))
	case "woken":
		var s []string
		for _, e := range p.effects {
			s = append(s, [...]string{"", "worker ", "run ", "end of ", "all"}[e.Kind]+p.nameOf(e.ID))
		}
		return strings.Join(s, ", ")
	}
	if strings.Contains(args[0], ".") {
		t := p.task(args[0])
		s := fmt.Sprintf("%s attempt=%d", t.Status, t.Attempt)
		if t.Status.Held() || t.Status == state.Completed {
			s += " on " + p.nameOf(string(t.Worker)) + " " + t.Reason
		}
		return s
	}
	r, ok := v.Run(state.RunID(p.id(args[0])))
	if !ok {
		return "none"
	}
	return r.Status.String()
}

func (p *scenarioPlayer) answerWorkerQuery(what string, w *state.Worker) string {
	var s []string
	switch what {
	case "lease":
		return p.namesForIDs(fmt.Sprintf("%s since %s on %q: %s (%s)", w.Lease.State, time.Duration(w.Lease.Since), w.Lease.Node, w.Lease.Cause, describeReason(w.Lease.Because())))
	case "slots":
		for i := range w.Slots {
			s = append(s, fmt.Sprintf("%s %d of %d", w.Slots[i].Type, w.Used[i].Units, w.Slots[i].Units))
		}
	case "labels":
		for i := range w.Labels {
			s = append(s, w.Labels[i].Key+"="+w.Labels[i].Value())
		}
	}
	return strings.Join(s, ", ")
}

// namesForIDs replaces the IDs in s with the names of the scenario.
func (b *testCluster) namesForIDs(s string) string {
	for _, n := range sortedKeys(b.names) {
		s = strings.ReplaceAll(s, b.names[n], n)
	}
	return s
}

// describeReason returns the code of a reason with its arguments and its causes, as CODE(argument, argument)[CAUSE; CAUSE].
// Text from a user stands for itself, and nil is empty. The sentences for the codes are in ../say/testdata/sentences.txt.
func describeReason(why *cause.Reason) string {
	if why == nil {
		return ""
	}
	if why.Code == cause.Verbatim {
		return strings.Join(why.Args, ", ")
	}
	s := string(why.Code)
	if len(why.Args) > 0 {
		s += "(" + strings.Join(why.Args, ", ") + ")"
	}
	if len(why.Causes) > 0 {
		s += "[" + strings.Join(generate(len(why.Causes), func(i int) string { return describeReason(&why.Causes[i]) }), "; ") + "]"
	}
	return s
}

// describeRefusal returns the type, the field, the value and the reason of a refusal, or "none" for nil.
func describeRefusal(no *fsm.Refusal) string {
	if no == nil {
		return "none"
	}
	return fmt.Sprintf("%s %s %q: %s", no.Code, no.Field, no.Got, describeReason(&no.Why))
}

// describeWaitReason returns the reason why a task run waits; see describeReason.
func describeWaitReason(v state.View, t *state.TaskRun) string {
	return describeReason(new(fsm.WaitReason(v, t)))
}

// describeEndReason returns the reason why a task run has ended: the text from its worker, or else the codes.
func describeEndReason(t *state.TaskRun) string {
	switch {
	case t.Error != "":
		return t.Error
	case t.Why != nil:
		return describeReason(t.Why)
	case t.Cause == cause.EndNone:
		return ""
	}
	return t.Cause.String()
}
