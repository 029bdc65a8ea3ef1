package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Scenarios have these commands and queries for durable tasks. A task is durable if it has the option durable. All commands
// of a worker accept attempt=N; otherwise, they are about the current attempt.
//
//	wait RUN.TASK GROUP ...   each group is a list of alternatives joined by |:
//	                          sleep/10s, event/KEY[/SCOPE[/EXPRESSION]], or earlier/KEY/SCOPE[/EXPRESSION] for events since the start;
//	                          recent is like earlier, with a window of one second
//	spawn RUN.TASK RUN=WORKFLOW[/KEY][@SPACE/KEY] ...   the index of each run is its position in the command, plus N with index=N.
//	                          Its input is {}. got=N means that the attempt has received only the first N results,
//	                          and together that its SDK awaits all the runs at once
//	memo RUN.TASK KEY | remember RUN.TASK NODE VALUE
//	evict RUN.TASK [unsure] [changed] [seen=STEPS] | restore RUN.TASK | branch RUN.TASK NODE [BRANCH]
//	? steps RUN.TASK   the steps, with the order in which they ended, and the position of the current attempt
//	? retries RUN.TASK   the number of the current attempt for SDKs
//	? result   the IDs that the last command has returned, and whether it has changed nothing

// playDurable runs a command for a durable task. It returns false if there is no such command.
func (p *scenarioPlayer) playDurable(verb string, args []string) bool {
	p.t.Helper()
	if !slices.Contains([]string{"wait", "spawn", "memo", "remember", "evict", "restore", "branch"}, verb) {
		return false
	}
	t := p.taskAtAnyAge(args[0])
	id, attempt, ended, words := string(t.ID), t.Attempt, int64(0), []string{}
	if l, ok := p.m.Peek().DurableLog(t.ID); ok {
		ended = l.Ended
	}
	firstIndex, lastResult, together := 0, (*int64)(nil), false
	defer p.showStoredRefusal(t.ID)
	for _, a := range args[1:] {
		if v, ok := strings.CutPrefix(a, "index="); ok {
			firstIndex = atoi(p.t, v)
		} else if v, ok := strings.CutPrefix(a, "got="); ok {
			lastResult = new(int64(atoi(p.t, v)))
		} else if v, ok := strings.CutPrefix(a, "attempt="); ok {
			attempt = int32(atoi(p.t, v))
		} else if v, ok := strings.CutPrefix(a, "seen="); ok {
			ended = int64(atoi(p.t, v))
		} else if a == "together" {
			together = true
		} else {
			words = append(words, a)
		}
	}
	var c limpetv1.Command
	switch verb {
	case "wait":
		c.Kind = &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{TenantId: testTenant, TaskRunId: id, Attempt: attempt, Conditions: p.stepConditions(words)}}
	case "spawn":
		x := &limpetv1.AddChildren{TenantId: testTenant, TaskRunId: id, Attempt: attempt, LastResult: lastResult, AwaitedTogether: together}
		for i, w := range words {
			name, flow, _ := strings.Cut(w, "=")
			flow, sticky, _ := strings.Cut(flow, "@")
			flow, key, _ := strings.Cut(flow, "/")
			p.names[name] = p.nextID()
			x.Runs = append(x.Runs, &limpetv1.RunSpec{
				RunId: p.names[name], Workflow: flow, Input: []byte(`{}`), ParentRunId: string(t.Run), ParentTaskRunId: id, ChildKey: key, ChildIndex: int32(firstIndex + i),
			})
			if sticky != "" {
				x.Runs[i].Verdict = p.stickyKeyVerdict(flow, sticky, false)
			}
		}
		c.Kind = &limpetv1.Command_AddChildren{AddChildren: x}
		res := p.apply(&c)
		for i := 0; i < len(words) && len(res.IDs) == 3*len(words); i++ {
			name, _, _ := strings.Cut(words[i], "=")
			p.names[name] = res.IDs[3*i+2]
		}
		return true
	case "memo":
		c.Kind = &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{TenantId: testTenant, TaskRunId: id, Attempt: attempt, Key: []byte(words[0])}}
	case "remember":
		c.Kind = &limpetv1.Command_SetMemo{SetMemo: &limpetv1.SetMemo{TenantId: testTenant, TaskRunId: id, Attempt: attempt, Branch: 1, Node: int64(atoi(p.t, words[0])), Value: []byte(words[1])}}
	case "evict":
		c.Kind = &limpetv1.Command_EvictTask{EvictTask: &limpetv1.EvictTask{TenantId: testTenant, TaskRunId: id, Attempt: attempt, EndedSteps: ended, Unsure: slices.Contains(words, "unsure")}}
		if slices.Contains(words, "changed") {
			c.GetEvictTask().Hold = &limpetv1.Why{Code: string(cause.CodeChanged)}
		}
	case "restore":
		c.Kind = &limpetv1.Command_RestoreTask{RestoreTask: &limpetv1.RestoreTask{TenantId: testTenant, TaskRunId: id, Actor: "ops"}}
	case "branch":
		x := &limpetv1.BranchTask{TenantId: testTenant, TaskRunId: id, Node: int64(atoi(p.t, words[0])), Actor: "ops", Past: p.pastRuns()}
		if len(words) > 1 {
			x.Branch = int64(atoi(p.t, words[1]))
		}
		c.Kind = &limpetv1.Command_BranchTask{BranchTask: x}
	}
	p.apply(&c)
	return true
}

// showStoredRefusal makes the query refusal return the error that the last command has found in its step, as nodes do.
func (p *scenarioPlayer) showStoredRefusal(id state.TaskRunID) {
	if p.last.Refusal != nil || len(p.last.IDs) != 2 {
		return
	}
	if x, ok := p.m.Peek().DurableStep(id, int64(atoi(p.t, p.last.IDs[0])), int64(atoi(p.t, p.last.IDs[1]))); ok {
		p.last.Refusal = x.Refusal()
	}
}

func (p *scenarioPlayer) stepConditions(groups []string) (out []*limpetv1.StepCondition) {
	for _, group := range groups {
		for one := range strings.SplitSeq(group, "|") {
			f := append(strings.SplitN(one, "/", 4), "", "", "")
			c := &limpetv1.StepCondition{Key: f[1], Group: group}
			switch f[0] {
			case "sleep":
				c.Sleep, c.SleepText = int64(parseDuration(p.t, f[1])), f[1]
			case "event":
				c.EventKey, c.EventScope, c.Expression = f[1], f[2], f[3]
			case "earlier":
				c.EventKey, c.EventScope, c.Expression, c.Since = f[1], f[2], f[3], 1
			case "recent":
				c.EventKey, c.EventScope, c.Expression, c.Since = f[1], f[2], f[3], max(1, int64(p.now)-int64(time.Second))
			default:
				p.t.Fatalf("unknown condition %q", one)
			}
			out = append(out, c)
		}
	}
	return out
}

// describeSteps answers the query steps.
func (p *scenarioPlayer) describeSteps(t *state.TaskRun) string {
	l, ok := p.m.Peek().DurableLog(t.ID)
	if !ok {
		return "none"
	}
	var out []string
	for x := range p.m.Peek().DurableSteps(t.ID) {
		var s strings.Builder
		fmt.Fprintf(&s, "%s %s", x.Position(), [...]string{"", "wait", "run", "memo"}[x.Kind])
		if x.Child != "" {
			fmt.Fprintf(&s, " %s", p.nameOf(string(x.Child)))
		}
		if x.Refused != nil {
			s.WriteString(" refused")
		} else {
			fmt.Fprintf(&s, " %s", [...]string{"open", "done", "failed", "withdrawn"}[x.State])
		}
		if x.Order != 0 {
			fmt.Fprintf(&s, "#%d", x.Order)
		}
		for i := range x.Conds {
			if x.Conds[i].State == state.CondMet {
				fmt.Fprintf(&s, " %s%s", x.Conds[i].Key, x.Conds[i].Data)
			}
		}
		for _, r := range x.Results {
			fmt.Fprintf(&s, " %s%s", r.Task, r.Data)
		}
		out = append(out, s.String())
	}
	return fmt.Sprintf("%s; at %d", strings.Join(out, ", "), l.Node)
}
