package fsm_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/memvalues"
)

// playStored plays the commands of scenarios about stored classes, whose tasks have the options stored and unrecorded. It
// returns false for other verbs. The verb complete sends a commit without changes if the call needs one.
//
//	commit RUN.TASK [attempt=N] [base=VERSION] CHANGE ...   by default, the base is the stored version
//	step RUN.TASK NAME OUTCOME | ? method-steps RUN.TASK   see class_step_test.go
//	forget NAME RUN | forget NAME SPACE/KEY TIMER   see class_step_forget_test.go
//	forget-call CALL RUN | forget-call CALL SPACE/KEY TIMER | lose-history | ? call-id RUN   see class_continued_call_test.go
//	release-held RUN | interrupt-held RUN | ? held   see class_doubt_test.go
//	note RUN.TASK JSON | ticket-cancel RUN | ? note SPACE/KEY   see class_note_test.go
//	no-commit RUN.TASK   complete a call like an old worker
//	import SPACE/KEY [replace] CHANGE ... | delete-key SPACE/KEY
//	park SPACE/KEY ... | load SPACE/KEY ... | ? place SPACE/KEY   see class_parking_test.go
//	upload SPACE/KEY ID/PART CHANGE ... | ? lists SPACE/KEY   see class_list_test.go; an import takes upload=ID/PART
//	name-timer SPACE/KEY TIMER RUN   give the latest run of a timer a name
//	jump 1h   move only the wall clock | skip 1h   let time pass without entries
//	? state SPACE/KEY | ? timers SPACE/KEY | ? input RUN | ? is-stored WORKFLOW
//	? events SPACE/KEY   the stored events, as INDEX=JSON | ? position SPACE/KEY   the stream and the index of the latest event
//
// A CHANGE is FIELD=JSON, FIELD+=JSON, -FIELD, destroy, shared, keep=1h, version=V, cancel:TIMER, timer:TIMER=METHOD/DELAY[/ARGUMENT],
// items:LIST+=JSON,..., items:LIST=JSON,..., cut:LIST/KEPT=JSON,... or event[:COUNT]=JSON.
// The delay @1h means the date one hour after the start of the wall clock.
func (p *scenarioPlayer) playStored(verb string, args []string) bool {
	p.t.Helper()
	switch verb {
	case "commit":
		t := p.task(args[0])
		c := reportCommand("completed", string(t.ID), t.Attempt, "")
		base, changes := "", []string{}
		if r := p.m.Peek().MustRun(t.Run); r.UsesKey() {
			base = p.m.Peek().StoredVersion(r.Sticky.ID)
		}
		for _, a := range args[1:] {
			if v, ok := strings.CutPrefix(a, "attempt="); ok {
				c.GetReportCompleted().Attempt = int32(atoi(p.t, v))
			} else if v, ok := strings.CutPrefix(a, "base="); ok {
				base = v
			} else {
				changes = append(changes, a)
			}
		}
		c.GetReportCompleted().Commit = p.parseCommit(changes)
		c.GetReportCompleted().GetCommit().BaseVersion = base
		p.planCuts(t, c.GetReportCompleted().GetCommit())
		p.apply(c)
	case "step":
		p.playMethodStep(args)
	case "forget":
		p.playForgetStep(args[0], args[1:], false)
	case "forget-call":
		p.playForgetStep(p.id(args[0]), args[1:], true)
	case "lose-history":
		p.history = nil
	case "release-held", "interrupt-held":
		p.apply(settleHeldCalls(verb == "interrupt-held", p.id(args[0])))
	case "note":
		p.apply(putNote(string(p.task(args[0]).ID), p.task(args[0]).Attempt, args[1]))
	case "ticket-cancel":
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{p.id(args[0])}, IsByTicket: true}}})
	case "no-commit":
		p.apply(reportCommand("completed", string(p.task(args[0]).ID), -1, ""))
	case "import":
		changes := slices.DeleteFunc(slices.Clone(args[1:]), func(a string) bool { return a == "replace" })
		p.apply(p.withHeads(importKeys(slices.Contains(args, "replace"), p.importedKey(args[0], changes...))))
	case "delete-key":
		space, key, _ := strings.Cut(args[0], "/")
		p.apply(p.withHeads(deleteKeys(space, key)))
	case "upload":
		p.apply(p.uploadPart(args[0], args[1], args[2:]...))
	case "park":
		p.apply(parkKeys(args...))
	case "load":
		p.apply(p.loadKeys(args...))
	case "name-timer":
		k, ok := p.m.Peek().StoredKey(testKeyID(args[0]))
		if !ok {
			p.t.Fatalf("the key %s has no stored data", args[0])
		}
		p.names[args[2]] = string(k.Timers[slices.IndexFunc(k.Timers, func(t state.KeyTimer) bool { return t.Name == args[1] })].Run)
	case "jump":
		p.wallAhead += parseDuration(p.t, args[0])
		p.apply()
	case "skip":
		p.now = p.now.Add(parseDuration(p.t, args[0]))
	default:
		return false
	}
	return true
}

func (b *testCluster) parseCommit(changes []string) *limpetv1.Commit {
	c := &limpetv1.Commit{}
	for _, word := range changes {
		name, value, _ := strings.Cut(word, "=")
		change := func(name string, operation limpetv1.FieldChange_Operation) {
			c.Changes = append(c.Changes, &limpetv1.FieldChange{Name: name, Operation: operation, Value: value})
			c.Version = cmp.Or(c.GetVersion(), "v"+b.nextID()[24:])
		}
		switch kind, timer, _ := strings.Cut(name, ":"); {
		case name == "destroy":
			c.Destroy = true
		case name == "shared":
			c.IsShared = true
		case name == "dropped":
			c.HasDroppedInstance = true
		case name == "version":
			c.Version = value
		case name == "keep":
			c.KeepMs = parseDuration(b.t, value).Milliseconds()
		case kind == "event":
			c.Events = append(c.Events, slices.Repeat([]string{value}, atoi(b.t, cmp.Or(timer, "1")))...)
		case kind == "cut":
			list, kept, _ := strings.Cut(timer, "/")
			change(list, limpetv1.FieldChange_CUT_ITEMS)
			last := c.GetChanges()[len(c.GetChanges())-1]
			last.Value, last.KeptItems, last.Items = "", int64(atoi(b.t, kept)), strings.Fields(strings.ReplaceAll(value, ",", " "))
		case kind == "items":
			list, appends := strings.CutSuffix(timer, "+")
			change(list, map[bool]limpetv1.FieldChange_Operation{true: limpetv1.FieldChange_APPEND_ITEMS, false: limpetv1.FieldChange_REPLACE_ITEMS}[appends])
			last := c.GetChanges()[len(c.GetChanges())-1]
			last.Value, last.Items = "", strings.Fields(strings.ReplaceAll(value, ",", " "))
		case name == "upload":
		case kind == "cancel":
			c.CancelledTimers = append(c.CancelledTimers, timer)
		case kind == "timer":
			f := append(strings.SplitN(value, "/", 3), "")
			x := &limpetv1.TimerSetting{Name: timer, Method: f[0], Argument: f[2]}
			if date, isDate := strings.CutPrefix(f[1], "@"); isDate {
				x.AtUnixMs = parseDuration(b.t, date).Milliseconds()
			} else {
				x.AfterMs = parseDuration(b.t, f[1]).Milliseconds()
			}
			c.Timers = append(c.Timers, x)
		case strings.HasPrefix(name, "-"):
			change(name[1:], limpetv1.FieldChange_REMOVE)
		case strings.HasSuffix(name, "+"):
			change(strings.TrimSuffix(name, "+"), limpetv1.FieldChange_APPEND)
		default:
			change(name, limpetv1.FieldChange_SET)
		}
	}
	return c
}

// withEmptyCommit adds a commit without changes to a report about t, if the report needs a commit.
func withEmptyCommit(v state.View, t *state.TaskRun, report fsm.Command) fsm.Command {
	if c := report.GetReportCompleted(); c != nil && t.Commits {
		c.Commit = &limpetv1.Commit{BaseVersion: v.StoredVersion(v.MustRun(t.Run).Sticky.ID)}
	}
	return report
}

func (b *testCluster) importedKey(name string, changes ...string) *limpetv1.ImportedKey {
	space, key, _ := strings.Cut(name, "/")
	x := &limpetv1.ImportedKey{Space: space, Key: key, Commit: b.parseCommit(changes)}
	for _, word := range changes {
		if part, ok := strings.CutPrefix(word, "upload="); ok {
			x.Upload = b.parseUploadPart(part)
		}
	}
	return x
}

func importKeys(replace bool, keys ...*limpetv1.ImportedKey) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
		TenantId: testTenant, Keys: keys, Replace: replace, Actor: "ops",
	}}}
}

func deleteKeys(space string, keys ...string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteStoredKeys{DeleteStoredKeys: &limpetv1.DeleteStoredKeys{
		TenantId: testTenant, Space: space, Keys: keys, Actor: "ops",
	}}}
}

// writtenValues replaces the disks of all tests.
var writtenValues memvalues.Store

// describeFields returns the fields of a key, which can be nil.
func describeFields(k *state.StoredKey) string {
	if k == nil {
		return ""
	}
	k, err := writtenValues.Load(k)
	if err != nil {
		return err.Error()
	}
	return strings.Join(generate(len(k.Values), func(i int) string { return k.Values[i].Name + "=" + k.Values[i].JSON() }), " ")
}

func describeEvents(v state.View, id state.KeyID) string {
	topic, ok := v.Topic(state.KeyTopicID(id))
	if !ok {
		return "none"
	}
	var events []string
	for c := range v.Messages(topic, 0) {
		events = append(events, fmt.Sprintf("%d=%.10s", c.Index, c.Message))
	}
	return strings.Join(events, " ")
}

func (p *scenarioPlayer) answerStoredQuery(args []string) string {
	v, _ := p.keys().ViewWith(testKeyID(args[1]))
	k, exists := v.StoredKey(testKeyID(args[1]))
	switch {
	case args[0] == "place":
		return p.describePlace(testKeyID(args[1]))
	case args[0] == "lists":
		return p.describeLists(k)
	case args[0] == "input":
		return string(v.MustRun(state.RunID(p.id(args[1]))).Input)
	case args[0] == "is-stored":
		flow, _ := v.Workflow(testTenant, args[1])
		return fmt.Sprint(v.IsStoredMethod(flow.ID))
	case args[0] == "events":
		return describeEvents(v, testKeyID(args[1]))
	case args[0] == "position":
		if at := v.LastKeyEvent(testKeyID(args[1])); at != (state.EventPosition{}) {
			return fmt.Sprintf("%s %s %d", map[byte]string{'k': "run", 'q': "quiet", 'i': "import"}[at.Stream[0]], at.Stream[1:], at.Index)
		}
		return "none"
	case !exists:
		return "none"
	case args[0] == "state":
		return describeFields(k)
	}
	return strings.Join(generate(len(k.Timers), func(i int) string {
		switch t := &k.Timers[i]; {
		case t.IsRunning:
			return t.Name + " running"
		case t.Problem != nil:
			return fmt.Sprintf("%s refused %d: %s", t.Name, t.Failures, t.Problem.Code)
		case t.Failures > 0:
			return fmt.Sprintf("%s failed %d, again in %s", t.Name, t.Failures, t.DueAt.Sub(v.Now()).Round(time.Millisecond))
		default:
			return t.Name + " set"
		}
	}), "; ")
}
