package main

import (
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
)

// checkWorkflows returns a finding for each problem of a workflow. These findings are never critical, because the cluster
// continues to serve the other workflows.
func checkWorkflows(st *limpetv1.GetClusterStatusResponse) (out []finding) {
	for _, p := range st.GetProblems() {
		if p.GetCode() == limpetv1.ProblemClassWithoutWorker {
			out = append(out, finding{gradeWarning, describeClassWithoutWorker(p)})
			continue
		}
		noun := "workflow"
		switch p.GetCode() {
		case limpetv1.ProblemTimerFails, limpetv1.ProblemTimerWaits:
			noun = "method"
		case limpetv1.ProblemCallsTimeOut:
			noun = "class"
		}
		out = append(out, finding{gradeWarning, fmt.Sprintf("%s %q of tenant %s %s", noun, p.GetWorkflow(), p.GetTenant(), describeWorkflowProblem(p))})
	}
	if st.GetMoreProblems() {
		out = append(out, finding{gradeWarning, "more classes or workflows have problems"})
	}
	return out
}

// describeClassWithoutWorker suggests no pipeline, because `limpet check` can't print the character "|".
func describeClassWithoutWorker(p *limpetv1.WorkflowProblem) string {
	class := p.GetWorkflow()
	data := fmt.Sprintf("%d stored key(s)", p.GetStoredKeys())
	if p.GetTimers() > 0 {
		data += fmt.Sprintf(" with %d timer(s)", p.GetTimers())
	}
	return fmt.Sprintf("class %q of tenant %s has %s, but no worker has a stored class of this name; start its worker, or if you have renamed it, "+
		"use `%s`, change \"class\" in each line, and use `limpet key import keys.jsonl`; `%s` deletes the old keys", class, p.GetTenant(), data,
		commandWithValue("limpet key export {} > keys.jsonl", class), commandWithValue("limpet key delete --all {}", class))
}

func describeWorkflowProblem(p *limpetv1.WorkflowProblem) string {
	var why string
	switch p.GetCode() {
	case limpetv1.ProblemPlainKeyLimit:
		return "declares a sticky key, but a node of an older release has stored it as a plain limit; restart its workers after the upgrade"
	case limpetv1.ProblemTimerFails:
		class := p.GetWorkflow()[:max(0, strings.LastIndexByte(p.GetWorkflow(), '.'))]
		return "has timers that keep failing; see `" + commandWithValue("limpet key list --stored {} --failing", class) + "`"
	case limpetv1.ProblemTimerWaits:
		return "has timers that are due, but no connected worker has this method; start one, or delete their keys if the class is gone"
	case limpetv1.ProblemCallsTimeOut:
		return "has a key whose calls time out, perhaps behind a method that ignores its cancellation; `" + commandWithValue("limpet explain {}", p.GetRun()) +
			"` shows the method and the key, and `limpet key release CLASS/KEY` replaces the instance"
	case cause.Unserved.String():
		why = "the cluster lacks a feature of the workflow"
	case cause.NoKey.String():
		why = "its runs get no idempotency key"
	case cause.NoStickyKey.String():
		why = "its runs get no valid sticky key"
	case cause.NoWorker.String():
		why = "the worker in its metadata can't take them"
	default:
		return "has the problem " + p.GetCode()
	}
	return fmt.Sprintf("has a schedule that can't start runs (%s), because %s; see `%s`",
		p.GetSchedule(), why, commandWithValue("limpet schedule list --workflow {}", p.GetWorkflow()))
}
