package output

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/shell"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// quotedLineBreaks matches the line breaks that [shell.Quote] puts at the end of a word.
var quotedLineBreaks = regexp.MustCompile(`'\n+'`)

// OnOneLine rewrites the line breaks in a command line from package shell, so that it survives the escaping of the
// output. The result needs a shell that knows $'\n', such as bash or zsh.
func OnOneLine(command string) string {
	return quotedLineBreaks.ReplaceAllStringFunc(command, func(breaks string) string { return "$" + strings.ReplaceAll(breaks, "\n", `\n`) })
}

// Key returns the name of a sticky key as one word for a shell, so that users can copy it into a command.
func Key(name string) string {
	if name == "" {
		return "-"
	}
	return OnOneLine(shell.Quote(name))
}

// Seconds formats a duration in seconds for people.
func Seconds(s float64) string {
	d := time.Duration(s * float64(time.Second))
	if d < time.Minute {
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

// Headline returns the first line of an explanation, with the name and state of the object.
func Headline(e *limpetv1.Explanation) string {
	text := e.GetKind() + " " + e.GetName()
	switch e.GetKind() {
	case "task":
		text += " of run " + e.GetRunId() + " (" + e.GetWorkflow() + ")"
	case "run", "pin":
		text = e.GetKind() + " " + e.GetId() + " (" + e.GetWorkflow() + ")"
	case "key":
		text = "key " + Key(e.GetName())
	case "worker":
		text += " (" + e.GetId() + ")"
	}
	state := e.GetState()
	switch {
	case IsCall(e):
		text = "call " + e.GetRunId() + " (" + e.GetWorkflow() + ")"
	case e.GetClassName() != "" && state == "unbound":
		state = "not in memory"
	}
	text += "   " + state
	if e.GetStateSeconds() >= 0 {
		text += " for " + Seconds(e.GetStateSeconds())
	}
	if code := taskerror.Code(e.GetError()); IsCall(e) && taskerror.IsAppCode(code) {
		text += "   refused with the code " + code
	}
	if d := e.GetDeadline(); d != nil {
		text += "   " + deadlineName(e) + " in " + Seconds(d.GetInSeconds())
	}
	return text
}

// deadlineName returns the name of an explanation's deadline. For a call, this is the option of its method.
func deadlineName(e *limpetv1.Explanation) string {
	kind := e.GetDeadline().GetKind()
	if option := map[string]string{"schedule_timeout": "start_timeout", "execution_timeout": "timeout"}[kind]; option != "" && IsCall(e) {
		return option
	}
	return strings.ReplaceAll(kind, "_", " ")
}

// Restarts describes how often a run has started again because its worker was lost, and the latest reason.
func Restarts(count int32, reason string) string {
	if count == 1 {
		return "once, because " + reason
	}
	return fmt.Sprintf("%d times, the last time because %s", count, reason)
}

// Task describes the state of a task run in one line, with the reason if it waits or has failed.
func Task(t *limpetv1.Explanation) string {
	text := t.GetName() + " " + t.GetState()
	if t.GetPlacement() != nil {
		text += " on " + t.GetPlacement().GetWorkerName()
	}
	if t.GetPrimary() != "" {
		text += ": " + t.GetPrimary() + ": " + t.GetReasons()[0].GetSummary()
	} else if t.GetError() != "" {
		text += ": " + taskerror.Message(t.GetError())
	}
	return text
}

// QueuePlace describes the position of a waiting task run in its queue, and the task runs ahead of it.
func QueuePlace(q *limpetv1.QueuePlace) string {
	text, ahead := fmt.Sprintf("position %d for %s", q.GetPosition(), q.GetOf()), []string{}
	for _, x := range []struct {
		n    int64
		what string
	}{{q.GetAheadByPriority(), "with a higher priority"}, {q.GetAheadByAge(), "from older runs"}, {q.GetAheadByPins(), "from runs that are pinned to these workers"}} {
		if x.n > 0 {
			ahead = append(ahead, fmt.Sprintf("%d %s", x.n, x.what))
		}
	}
	if len(ahead) > 0 {
		text += "; ahead of it: " + strings.Join(ahead, ", ")
	}
	return text
}

// WorkerMode returns the mode of a worker, or "-" if its lease has ended and the mode adds nothing to the status.
func WorkerMode(w *limpetv1.WorkerInfo) string {
	wasLostWhileActive := w.GetLease() == "lost" && w.GetMode() == "active"
	hasFinishedDrain := w.GetStatus() == "drained" && w.GetMode() == "draining"
	if w.GetMode() == "" || wasLostWhileActive || hasFinishedDrain {
		return "-"
	}
	if w.GetMode() == "draining" && w.GetDrained() {
		return "drained"
	}
	return w.GetMode()
}

// PinnedWorkerStatus returns the status of the worker of a pin, followed by its mode if it is paused or draining.
func PinnedWorkerStatus(p *limpetv1.PinInfo) string { return cmp.Or(p.GetWorkerStatus(), p.GetLease()) }

// SumSlots adds up the slots of a worker. It leaves out those for shared calls, which would make a full worker look idle.
func SumSlots(w *limpetv1.WorkerInfo) (used, total int32) {
	for _, s := range w.GetSlots() {
		if s.GetType() != limpetv1.SharedSlotType {
			used, total = used+s.GetUsed(), total+s.GetTotal()
		}
	}
	return used, total
}

// ReasonWord returns the name of a reason for a column, as one word. This is the label if there is one, and otherwise the code.
func ReasonWord(code, label string) string {
	return cmp.Or(strings.ToLower(strings.ReplaceAll(label, " ", "-")), code, "-")
}

// WaitsFor returns the reason why a run waits as one word, or "-" if it doesn't wait.
func WaitsFor(r *limpetv1.RunInfo) string {
	if r.GetWaitsBehind() != "" {
		return "turn-behind:" + r.GetWaitsBehind()
	}
	return ReasonWord(r.GetWaitsFor(), r.GetWaitsLabel())
}

// KeyRoom describes the room for the keys of a class in a few words, as in "chat 4/4, 2 waiting".
func KeyRoom(r *limpetv1.KeyRoom) string {
	text := fmt.Sprintf("%s %d/%d", r.GetSpace(), r.GetKeys(), r.GetMax())
	if r.GetIsUnlimited() {
		text = fmt.Sprintf("%s %d (no limit)", r.GetSpace(), r.GetKeys())
	}
	if r.GetIdle() > 0 {
		text += fmt.Sprintf(", %d idle", r.GetIdle())
	}
	if r.GetAway() > 0 {
		text += fmt.Sprintf(", %d away", r.GetAway())
	}
	if r.GetWaiting() > 0 {
		text += fmt.Sprintf(", %d waiting", r.GetWaiting())
	}
	if r.GetWaitingForDisk() > 0 {
		text += fmt.Sprintf(" (%d for their disk)", r.GetWaitingForDisk())
	}
	return text
}

// IsCall reports whether an explanation is about the call of a method.
func IsCall(e *limpetv1.Explanation) bool { return e.GetMethod() != "" && e.GetKind() != "key" }

// ShortID returns the start of a run's ID: the time in milliseconds, and 12 more bits.
func ShortID(id string) string {
	const length = 18
	return id[:min(length, len(id))]
}

// RunStatus returns the status of a run for people, which is REFUSED instead of FAILED if its method has refused it.
func RunStatus(r *limpetv1.RunInfo) string {
	if r.GetRefusal() != "" {
		return "REFUSED"
	}
	return r.GetStatus()
}

// Timeline draws the waiting time of a task as dots and its running time as "#". The line has width characters for the
// time from begin to end. All times are Unix times in milliseconds.
func Timeline(width int, begin, end, queued, started, finished int64) string {
	at := func(ms int64) int {
		if ms < begin || end <= begin {
			return 0
		}
		return min(width, int((ms-begin)*int64(width)/(end-begin)))
	}
	if queued == 0 {
		return ""
	}
	q, s, f := at(queued), at(started), at(finished)
	if started < finished && f == s { // show at least one "#" for a task that has run
		f = min(width, s+1)
		s = f - 1
	}
	return strings.Repeat(" ", min(q, s)) + strings.Repeat(".", max(0, s-q)) + strings.Repeat("#", max(0, f-s))
}
