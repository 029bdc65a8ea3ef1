package say

import (
	"cmp"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
)

// Users of classes know calls, methods and keys, but no tasks, actions and pins. So a call has its own guides. callGuides
// replaces the texts whose advice differs for classes, and callWords translates the templates of the others.

// callGuide contains the parts of a [guide] that differ for calls. Empty fields keep the text of the guide.
type callGuide struct{ label, summary, clears string }

// TurnLabel is the label of a call that waits for the earlier calls of its key.
const TurnLabel = "Waiting for its turn"

const (
	keyOnWorkerText = "its key is on {2}"
	keyWorkerGone   = "Worker of key gone"
	roomClears      = "a closing key has left memory. If no key is closing, add a worker or raise max_keys, or wait until a key "
	noWorkerClears  = "a worker of the class starts"
	renameAdvice    = ". If you have renamed the class, call it by its new name; `limpet check` shows how to move its stored keys"

	agentReturnsClears = "its agent starts again with the same --data-dir, or you use `limpet key release CLASS/KEY`. " +
		"A key waits if its class isn't stored and the agent runs with --state disk, or if on_lost was set to wait"
	identityReturnsClears = "a worker with the identity {6q} starts, or you use `limpet key release CLASS/KEY`. " +
		"A key waits for a worker with an identity if its class isn't stored, or if on_lost was set to wait"
)

var callGuides = map[cause.Code]callGuide{ //nolint:gochecknoglobals // a table that is never changed
	cause.KeyClosing:    {clears: "the running calls and open requests of the key have ended, and the worker has closed its instance"},
	cause.WorkerSuspect: {clears: "the worker reconnects, or counts as lost; then the call starts again, unless its method is at_most_once"},
	cause.WorkersAtMax: {
		summary: "there is no room for its key: {2 worker has|workers have} reached max_keys of the class {1q}",
		clears:  roomClears + "has no more calls. After 10 s, the busy key that was held longest finishes its call and leaves, unless it was just loaded",
	},
	cause.WorkersKeepKeys: {
		summary: "there is no room for its key: {2 worker has|workers have} reached max_keys of the class {1q}, which evicts no keys",
		clears:  roomClears + "reaches its idle time or is released",
	},
	cause.NoWorkerRegistered:  {summary: "no worker has this method", clears: "a worker with this method starts" + renameAdvice},
	cause.NoWorkerAlive:       {summary: "all workers with this method have stopped, or are lost, paused or draining", clears: noWorkerClears + ", reconnects or is resumed" + renameAdvice},
	cause.NoWorkerFree:        {summary: "no worker accepted the call"},
	cause.NoWorkerForAllTasks: {summary: "no live worker can run the call: {*; }", clears: noWorkerClears},
	cause.SlotsFull:           {clears: "the earlier calls of all keys have started, and another call ends; or you add a worker"},

	cause.SharedCallsFull:    {label: "Waiting for shared calls"},
	cause.BehindInQueue:      {label: "Next on its worker", summary: keyOnWorkerText + ", and the call is among the next to start there"},
	cause.PinWorkerFull:      {label: "Waiting for a slot", clears: "the earlier calls of all keys have started, and another call ends on that worker; its option slots limits how many run at once"},
	cause.PinStreamDown:      {label: "Worker of key disconnected", clears: "the worker reconnects, or counts as lost"},
	cause.PinWorkerPaused:    {label: "Worker of key paused"},
	cause.PinWorkerDraining:  {label: "Worker of key draining", clears: "the key has moved to another worker, or somebody resumes this worker"},
	cause.PinWorkerDrained:   {label: "Worker of key drained"},
	cause.PinLeaseDrained:    {label: "Worker of key drained"},
	cause.PinLabelsUnmet:     {label: "Worker of key unsuitable"},
	cause.PinWorkerTooSmall:  {label: "Worker of key unsuitable"},
	cause.PinWorkerLost:      {label: keyWorkerGone},
	cause.PinAgentLost:       {label: keyWorkerGone, clears: agentReturnsClears},
	cause.PinPlaceEmpty:      {label: keyWorkerGone, clears: identityReturnsClears},
	cause.PinWorkerStopped:   {label: keyWorkerGone},
	cause.PinAgentStopped:    {label: keyWorkerGone, clears: agentReturnsClears},
	cause.PinPlaceStopped:    {label: keyWorkerGone, clears: identityReturnsClears},
	cause.PinWorkerForgotten: {label: keyWorkerGone},
	cause.PinStateGone:       {label: keyWorkerGone},
}

// callWords translates templates, so it never changes a name that a user has chosen.
var callWords = strings.NewReplacer( //nolint:gochecknoglobals // never changed
	pinnedToText, keyOnWorkerText, "the state of the run", "its state", "task", "call",
)

// GuideToCall is like [GuideTo], for the call of a class.
func GuideToCall(r cause.Reason, run, worker string) Guide {
	g, own := guides[r.Code], callGuides[r.Code]
	g.urgency = UrgencyOf(r.Code)
	g.summary = cmp.Or(own.summary, callWords.Replace(g.summary))
	g.clears = cmp.Or(own.clears, callWords.Replace(g.clears))
	out := g.fill(r, run, worker)
	out.Label, out.Summary = own.label, cmp.Or(out.Summary, Reason(r))
	return out
}

// GuideToTurn returns the guide for a call that waits for its turn. line has the code [cause.CallsInLine].
func GuideToTurn(line cause.Reason) Guide {
	return Guide{
		Urgency: Wait, Label: TurnLabel, Summary: Reason(line),
		Clears: "the earlier calls have ended; a key runs one call at a time", Do: fillCommand("limpet explain {3}", line),
	}
}

// LineAdvice returns the ways to shorten the wait in a line of calls. line has the code [cause.CallsInLine].
func LineAdvice(line cause.Reason) []string {
	const cancel = "to end that call now, use `limpet run cancel {3}`"
	var advice []string
	switch line.Causes[0].Code { //nolint:exhaustive // otherwise, the reasons of the call at the front have the advice
	case cause.FrontRuns, cause.FrontLoads:
		advice = []string{"a method that only reads needn't wait, if it has the option shared", "the option timeout of `{2}` limits how long it can run", cancel}
	case cause.FrontInBackoff:
		advice = []string{"the options retries and backoff of `{2}` decide how long the other calls wait", cancel}
	case cause.FrontInCrashPause:
		advice = []string{"the call may be what crashes its workers, so read the last lines in their logs", cancel}
	case cause.FrontWaitsForSlot:
		advice = []string{"calls of other keys use all slots of the worker; raise its option slots, or add a worker and lower max_keys"}
	}
	for i, text := range advice {
		advice[i] = fillPlaceholders(text, line)
	}
	return advice
}

// callSummaries returns the summaries of the reasons why a call waits.
func callSummaries(reasons []cause.Reason) string {
	texts := make([]string, len(reasons))
	for i, r := range reasons {
		texts[i] = GuideToCall(r, "", "").Summary
	}
	return strings.Join(texts, "; ")
}
