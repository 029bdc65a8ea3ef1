package say_test

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
)

var rewriteReasonsPage = flag.Bool("rewrite", false, "write the list of reasons into docs/reference/reasons.md")

const reasonsPageHeader = `# Why something waits

` + "`limpet explain ID`" + ` explains the state of a task run, a run, a pin, a worker or a node. Without an ID, it lists all waiting tasks. The dashboard, gRPC
(` + "`limpet.v1.Admin/Explain`" + `) and HTTP (` + "`GET /api/v1/tenants/{tenant}/explain/{id}`" + `) return the same reasons. Each reason has a code, whose meaning never changes, and a class:

* **never**: the reason cannot clear unless somebody changes something.
* **blocked**: something must change first. That can happen by itself, for example when a worker reconnects.
* **wait**: the reason clears by itself.

| code | class | meaning, and what to do |
|---|---|---|
`

// docs/reference/reasons.md is generated from the same table as the explanations.
func TestReasonsPageIsCurrent(t *testing.T) {
	const name = "../../docs/reference/reasons.md"
	var want strings.Builder
	want.WriteString(reasonsPageHeader)
	for _, k := range say.AllKnown() {
		fmt.Fprintf(&want, "| `%s` | %s | %s |\n", k.Code, k.Urgency, k.About)
	}
	if *rewriteReasonsPage {
		if err := os.WriteFile(name, []byte(want.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(name); err != nil || string(got) != want.String() {
		t.Errorf("%s is outdated (%v): run `go test ./fsm/say -rewrite` and commit the file", name, err)
	}
}

// Every guide must have all its texts, without unfilled placeholders.
func TestGuidesAreComplete(t *testing.T) {
	why := cause.Because("", "1", "2", "3", "4", "5", "6").From(cause.Because(cause.WorkerPaused))
	for code := range say.AllGuides() {
		why.Code = code
		g := say.GuideTo(why, "RUN", "WORKER")
		if text := fmt.Sprint(g); strings.ContainsAny(strings.Trim(text, "{}"), "{}?") || g.Summary == "" || g.Urgency.Rank() < 0 {
			t.Errorf("%s: %+v; want a summary, an urgency, and no placeholders", code, g)
		}
		if say.Reason(why) == fmt.Sprint(code)+" 1 2 3 4 5 6" {
			t.Errorf("%s has no text", code)
		}
	}
	if g := say.GuideTo(cause.Because("OF_A_NEWER_VERSION", "x"), "", ""); g.Urgency != say.Wait || g.Summary != "OF_A_NEWER_VERSION x" {
		t.Errorf("guide to an unknown reason: %+v", g)
	}
}

// Releasing a pin discards the local state of the run. A guide may propose it only if that state is already lost, or
// with a warning.
func TestGuidesWarnBeforeStateIsLost(t *testing.T) {
	gone := map[cause.Code]bool{cause.PinStateGone: true, cause.PinWorkerForgotten: true}
	for code := range say.AllGuides() {
		g := say.GuideTo(cause.Because(code, "1", "2", "3", "4", "5", "6"), "RUN", "WORKER")
		if strings.Contains(g.Do, "release") != (gone[code] || g.Caution != "") {
			t.Errorf("guide to %s proposes %q with the warning %q; want a release only if the local state is lost, or with a warning", code, g.Do, g.Caution)
		}
	}
}

func TestGuidesProposeTheCommandThatSolvesTheProblem(t *testing.T) {
	lost := func(why cause.Lease) cause.Reason {
		return cause.Because(cause.PinWorkerLost, "HARD", "w", "ID", "RUN", "5s").From(why.Because())
	}
	for _, c := range []struct {
		why    cause.Reason
		do     string
		solves bool
	}{
		{cause.Because(cause.ConditionsPending, "paid", "", ""), "limpet event push paid", true},
		{cause.Because(cause.ConditionsPending, "paid", "eu", "JSON"), "limpet event push paid --scope eu --payload JSON", true},
		{cause.Because(cause.ConditionsPending), "limpet run get RUN", false}, // waits for a sleep
		{lost(cause.NodeGone), "limpet pin release RUN --reason 'its worker does not come back'", true},
		{cause.Because(cause.PinLeaseDrained, "HARD", "w", "ID", "RUN", "5s"), "limpet worker resume ID", true},
		{cause.Because(cause.RatePaused, "k", "5s"), "limpet rate-limit resume k", true},
		{cause.Because(cause.SlotsFull, "2"), "limpet worker list", false},
	} {
		if g := say.GuideTo(c.why, "RUN", ""); g.Do != c.do || g.Solves != c.solves {
			t.Errorf("%s: got %q, %t; want %q, %t", c.why.Code, g.Do, g.Solves, c.do, c.solves)
		}
	}
}

// The commands for pins refuse runs with a sticky key, so no guide may suggest them for such a run.
func TestGuidesForStickyKeysSuggestNoPinCommand(t *testing.T) {
	for code := range say.AllGuides() {
		plain := say.GuideTo(cause.Because(code), "r", "w")
		for releaseHelps, want := range map[bool]string{true: "limpet key release 'chat/a b'", false: "limpet key get 'chat/a b'"} {
			if !strings.Contains(plain.Do, "limpet pin") {
				want = plain.Do
			}
			if g := plain.ForStickyKey("chat/a b", releaseHelps); g.Do != want || strings.Contains(g.Clears, "moves the run") || strings.Contains(g.Clears, "releases the run") {
				t.Errorf("%s: got %+v, want the command %q and no advice to move the run", code, g, want)
			}
		}
	}
}

// Users of classes know no tasks and pins. Reasons that can't apply to a call may still speak of them.
func TestGuidesToCallsHaveTheWordsOfClasses(t *testing.T) {
	forbidden := regexp.MustCompile(`\b(tasks?|pin|pinned|HARD|action)\b|[{}?]`)
	for code := range say.AllCallGuides() {
		why := cause.Because(code, "1", "2", "3", "4", "5", "6").From(cause.Because(cause.WorkerStopped))
		g := say.GuideToCall(why, "RUN", "WORKER").ForStickyKey("chat/1", true)
		if text := strings.Join([]string{g.Label, g.Summary, g.Clears, g.Do, g.Caution}, "\n"); forbidden.MatchString(text) || g.Urgency != say.UrgencyOf(code) {
			t.Errorf("%s has the urgency %s, and the texts:\n%s", code, g.Urgency, text)
		}
	}
}
