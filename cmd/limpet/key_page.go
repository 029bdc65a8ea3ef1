package main

import (
	"cmp"
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/transport/call"
)

// This file prints the page of `limpet key get` for a sticky key of workflows, and the parts that the page of a class's key
// shares with it. key_class_page.go has that page.

func (c *client) showKeyPage(p *keyPage) error {
	if p.hasClassPage() {
		return c.showClassKeyPage(p)
	}
	c.printField("key", output.Key(p.usage().GetKey().GetName()))
	switch k := p.GetInUse().GetKey(); {
	case k.GetWorker() != "":
		c.showBoundKey(p)
	case k != nil:
		c.printField("state", k.GetState()+"; the worker that gets its next task holds the key")
	default:
		c.printField("state", "unbound; no worker holds it, and it has no unfinished run")
	}
	c.showDeparture(p.GetLeft())
	c.printField("runs", countUnfinishedRuns(p))
	if err := c.showUnfinishedRuns(p); err != nil {
		return err
	}
	return c.showFinishedRuns(p)
}

// showClassFields prints the lines that only the key of a class has.
func (c *client) showClassFields(p *keyPage) {
	c.printField("resource", describeKeyResource(p.GetInUse().GetKey()))
	if workers := p.GetLoadFailedOn(); len(workers) > 0 {
		c.printField("failed on", strings.Join(workers, ", ")+"; the next load prefers other workers")
	}
	c.printField("traffic", describeTraffic(p.GetInUse().GetKey().GetTraffic()))
	if p.GetPortsError() != "" {
		c.printField("ports", "not shown: "+p.GetPortsError())
	}
	c.showKeyFolder(p.GetFolder())
	c.printField("methods", strings.Join(p.GetMethods(), ", "))
	if p.GetEvents() > 0 {
		c.printField("events", fmt.Sprint(p.GetEvents(), " kept for watchers"))
	}
	c.printField("watchers", describeWatchers(p))
	for _, u := range p.GetNearLimits() {
		c.printField("warning", "the key "+describeKeyLimit(u)+"; "+keyLimitAdvice)
	}
}

// describeWatchers returns "" if no node has reported a watcher.
func describeWatchers(p *keyPage) string {
	if p.GetWatchers() == 0 {
		return ""
	}
	return fmt.Sprint(atLeast(p.GetLacksWatchers()), p.GetWatchers())
}

func (c *client) showKeyEvents(events []*limpetv1.KeyEventInfo) error {
	if len(events) == 0 {
		return nil
	}
	c.printLine("")
	c.printLine("latest events:")
	return c.printTable("NUMBER AGE SIZE VALUE", rows(events, func(e *limpetv1.KeyEventInfo) []string {
		return []string{fmt.Sprint(e.GetIndex()), formatAge(e.GetAtMs()), formatBytes(e.GetBytes()), e.GetValue()}
	}))
}

func (c *client) showBoundKey(p *keyPage) {
	k := p.GetInUse().GetKey()
	c.printField("state", describeKeyState(k))
	c.printField("worker", fmt.Sprintf("%s (%s, lease %s), for %s", orDash(k.GetWorkerName()), k.GetWorker(), k.GetWorkerStatus(), formatAge(k.GetSinceMs())))
	c.printField("fence", fmt.Sprint(k.GetFence()))
	c.printField("leaves", describeLeaving(p, "run"))
	c.printField("saved", describeSaving(p))
	c.printField("free run", k.GetFreeRun())
	c.showStuckKey(k)
}

// showStuckKey prints nothing unless the key is stuck.
func (c *client) showStuckKey(k *limpetv1.StickyKeyInfo) {
	if k.GetState() == call.StuckKey {
		c.printField("stuck", "saving it keeps failing, and is tried again; `"+commandWithValue("limpet run get {}", k.GetFreeRun())+"` shows the errors")
		c.printField("give up", "`"+commandWithValue("limpet run cancel {} --discard-state", k.GetFreeRun())+"` discards its unsaved changes")
	}
}

// describeLeaving returns when a key leaves its worker, or "" if it is leaving already. noun is "run" or "call".
func describeLeaving(p *keyPage, noun string) string {
	k := p.GetInUse().GetKey()
	switch limit := formatTimeLimit(k.GetIdleLimitSeconds()); {
	case k.GetClosingReason() != "":
		return ""
	case k.GetMovesWithNextRun():
		return "with its next " + noun + ", or when the worker has been away for " + limit
	case k.GetWorkerLost():
		return "when a " + noun + " moves it to another worker (see on_lost), or when the worker has been away for " + limit
	case p.GetHasPorts():
		return "after " + limit + " without " + noun + "s or traffic"
	default:
		return "after " + limit + " without " + noun + "s"
	}
}

// describeSaving returns how the state of a key that a worker holds is saved.
func describeSaving(p *keyPage) string {
	switch res := p.GetInUse(); {
	case p.GetIsStoredClass():
		return "in the cluster, by each call that completes"
	case res.GetNotSaved() != "":
		return "no, because " + res.GetNotSaved()
	case p.isOfClass(): // only the worker knows the hooks of a class
		return "before it leaves, if the class has the hook save"
	default:
		return "by a run of " + res.GetFreeWorkflow()
	}
}

// describeKeyState returns the state of a key that a worker holds, as in "idle for 3m, warm".
func describeKeyState(k *limpetv1.StickyKeyInfo) string {
	text := k.GetState()
	if k.GetClosingReason() != "" {
		text += " (" + k.GetClosingReason() + ")"
	} else if k.GetIdleSeconds() > 0 {
		text += " for " + formatSeconds(k.GetIdleSeconds())
	}
	if k.GetWorkerLost() {
		return text + ", worker away"
	}
	return text + ", " + warmOrCold(k)
}

// showDeparture prints when and why a key has left its last worker. left can be nil.
func (c *client) showDeparture(left *limpetv1.KeyDeparture) {
	if left == nil {
		return
	}
	where := "worker " + orDash(cmp.Or(left.GetWorkerName(), left.GetWorker()))
	if left.GetAtMs() != 0 {
		where += ", " + formatAge(left.GetAtMs()) + " ago (" + utcTime(left.GetAtMs()) + ")"
	}
	c.printField("left", where)
	why := left.GetText()
	if left.GetReason() != "" {
		why = left.GetReason() + ": " + why
	}
	c.printField("why", why)
	if left.GetError() != "" {
		c.printField("error", "while it left: "+left.GetError()+"; see `"+commandWithValue("limpet run get {}", left.GetFreeRun())+"`")
	}
}

// countUnfinishedRuns returns "" if the key has no unfinished runs.
func countUnfinishedRuns(p *keyPage) string {
	res := p.GetInUse()
	if len(res.GetRuns()) == 0 {
		return ""
	}
	return fmt.Sprintf("%d started, %d not started", res.GetKey().GetStartedRuns(), res.GetKey().GetWaitingRuns())
}

func (c *client) showUnfinishedRuns(p *keyPage) error {
	res := p.GetInUse()
	if len(res.GetRuns()) == 0 {
		return nil
	}
	c.printLine("")
	if p.hasClassPage() {
		c.printLine("running and waiting calls:")
	}
	if err := c.printUnfinishedRuns(p); err != nil || !res.GetMoreRuns() {
		return err
	}
	return c.printNote("... more %ss found; to list them, use `%s`", p.nounForRun(), commandWithValue("limpet run list --key {}", p.name))
}

// hasClassPage reports whether the page uses the words of classes. An imported key may have no methods yet, and a key
// keeps its folder and its events without any worker.
func (p *keyPage) hasClassPage() bool {
	return p.isOfClass() || p.GetStored() != nil || p.GetHidesStored() || p.GetFolder() != nil || p.GetEvents() > 0 || p.GetWatchers() > 0
}

func (p *keyPage) nounForRun() string {
	if p.hasClassPage() {
		return "call"
	}
	return "run"
}

func (c *client) printUnfinishedRuns(p *keyPage) error {
	runs := p.GetInUse().GetRuns()
	if p.hasClassPage() {
		return c.printCallTable("CALL METHOD STATUS AGE ?STARTED-BY ?DETAILS", rows(runs, func(r *limpetv1.RunInfo) []string {
			return []string{r.GetId(), nameOfUnfinishedCall(r), r.GetStatus(), formatAge(r.GetCreatedMs()), starterOf(r.GetCall()), c.callDetails(r)}
		}))
	}
	return c.printTable(runHeader, rows(runs, c.runRow))
}

// nameOfUnfinishedCall returns the method of a call, or the name of another workflow that uses the keys of the class.
func nameOfUnfinishedCall(r *limpetv1.RunInfo) string {
	if r.GetFreesKey() {
		return "(leaves)"
	}
	return cmp.Or(r.GetCall().GetMethod(), r.GetWorkflow())
}

func (c *client) showFinishedRuns(p *keyPage) error {
	if len(p.finished) == 0 {
		return nil
	}
	noun, header, row, printTable := "runs", runHeader, c.runRow, c.printTable
	if p.isOfClass() {
		noun, row, printTable = "calls", c.finishedCallRow, c.printCallTable
		header = "CALL METHOD STATUS ENDED ~WAIT ~LOAD ~IN-METHOD ~SAVE ?STARTED-BY ?ERROR"
	}
	c.printLine("")
	c.printLine("latest finished %s:", noun)
	if err := printTable(header, rows(p.finished, row)); err != nil {
		return err
	}
	more := ""
	if p.hasMoreFinished {
		more = fmt.Sprintf("; for earlier %s, `%s`", noun, commandWithValue("limpet run list --key {}", p.name))
	}
	return c.printNote("for the key's log, use `%s`%s", commandWithValue("limpet key logs {}", p.name), more)
}

func (c *client) finishedCallRow(r *limpetv1.RunInfo) []string {
	call := r.GetCall()
	method := cmp.Or(call.GetMethod(), r.GetWorkflow()) // other workflows can use the keys of a class
	if r.GetFreesKey() {
		method = "(left: " + cmp.Or(call.GetFreeReason(), "unknown") + ")"
	}
	wait, times := "-", call.GetTimes()
	if call != nil {
		wait = formatExactMillis(float64(call.GetWaitUs()) / 1000)
	}
	return []string{
		r.GetId(), method, c.statusOf(r), formatAge(r.GetFinishedMs()) + " ago", wait,
		formatMicros(times.GetLoadUs()), formatMicros(times.GetMethodUs()), formatMicros(times.GetSaveUs()), starterOf(call), c.errorOf(r),
	}
}

// starterOf returns the timer, the user of a ticket or the request that has started a call, or a dash.
func starterOf(call *limpetv1.CallInfo) string {
	switch {
	case call.GetTimer() != "":
		return "timer " + call.GetTimer()
	case call.GetUser() != "":
		return "user " + call.GetUser()
	case call.GetMethod() == limpetv1.LoadMethod:
		return "port request"
	}
	return "-"
}

// formatMicros formats the time of a part of a call. It returns a dash for 0, which means that the call had no such part.
func formatMicros(us int64) string {
	if us == 0 {
		return "-"
	}
	return formatExactMillis(float64(us) / 1000)
}
