package say_test

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
)

// declaredCodes returns the codes that package cause declares, by their names in Go.
func declaredCodes(t *testing.T) map[string]cause.Code {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), "../cause/code.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]cause.Code{}
	ast.Inspect(f, func(n ast.Node) bool {
		c, ok := n.(*ast.ValueSpec)
		if !ok {
			return true
		}
		l, ok := c.Values[0].(*ast.BasicLit)
		if !ok {
			t.Fatalf("%s is not a string literal", c.Names[0].Name)
		}
		text, err := strconv.Unquote(l.Value)
		if err != nil {
			t.Fatal(err)
		}
		all[c.Names[0].Name] = cause.Code(text)
		return true
	})
	return all
}

// The file shows every text with its arguments, so that reviewers see changes of a text or of the order of its
// arguments.
func TestTextsMatchFile(t *testing.T) {
	const name = "testdata/sentences.txt"
	all := slices.Collect(maps.Values(declaredCodes(t)))
	for c := cause.EndNone + 1; c <= cause.WorkflowDeleted; c++ {
		all = append(all, c.Because().Code)
	}
	for c := cause.LeaseNone + 1; c <= cause.DrainDeadline; c++ {
		all = append(all, c.Because().Code)
	}
	slices.Sort(all)
	guided := slices.Collect(say.AllGuides())
	var now strings.Builder
	for _, code := range all {
		why := cause.Because(code, "$1", "$2", "$3", "$4", "$5", "$6").From(cause.Quote("$why"), cause.Quote("$more"))
		_, hint := say.Refusal(why)
		fmt.Fprintf(&now, "%s\n  says    %s\n", code, say.Reason(why))
		if hint != "" {
			fmt.Fprintf(&now, "  hints   %s\n", hint)
		}
		if g := say.GuideTo(why, "RUN", "WORKER"); slices.Contains(guided, code) {
			fmt.Fprintf(&now, "  %-7s %s\n  until   %q, do %q\n", say.UrgencyOf(code), g.Summary, g.Clears, g.Do)
		}
	}
	if *rewriteReasonsPage {
		if err := os.WriteFile(name, []byte(now.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	was, err := os.ReadFile(name)
	if diff := cmp.Diff(strings.Split(string(was), "\n"), strings.Split(now.String(), "\n")); diff != "" {
		t.Errorf("texts changed (%v; -old +new); if this is intended, run `go test ./fsm/say -rewrite`:\n%s", err, diff)
	}
}

func TestCodesAreUniqueAndHaveTexts(t *testing.T) {
	all, names := declaredCodes(t), map[cause.Code]string{}
	for name, code := range all {
		if other, taken := names[code]; taken {
			t.Errorf("%s and %s have the same code %s", name, other, code)
		}
		names[code] = name
	}
	for c := cause.EndNone + 1; c <= cause.WorkflowDeleted; c++ {
		names[c.Because().Code] = c.String()
	}
	for c := cause.LeaseNone + 1; c <= cause.DrainDeadline; c++ {
		names[c.Because().Code] = c.String()
	}
	for code, name := range names {
		want, hint := say.Refusal(cause.Because(code, "a", "b", "c", "d", "e", "f").From(cause.Quote("g")))
		if want == "" || strings.Contains(want+hint, string(code)+" a b") || strings.ContainsAny(want+hint, "{}") {
			t.Errorf("%s: got text %q and hint %q", name, want, hint)
		}
	}
	if len(names) != len(all)+int(cause.WorkflowDeleted)+int(cause.DrainDeadline) {
		t.Errorf("got %d codes, want %d", len(names), len(all)+int(cause.WorkflowDeleted)+int(cause.DrainDeadline))
	}
}

func TestReasonTexts(t *testing.T) {
	lacks := func(name string, of ...cause.Reason) cause.Reason {
		return cause.Because(cause.WorkerLacks, name, "id").From(of...)
	}
	for _, c := range []struct {
		why  cause.Reason
		want string
	}{
		{cause.Because(cause.MustBeUUID), "must be a UUID"},
		{cause.Because(cause.ActionMissing, `w:"a"`), `has not registered the action "w:\"a\""`},
		{cause.Quote("{1} and {*}"), "{1} and {*}"}, // placeholders in text from users are not replaced
		{cause.Because(cause.ParentsPending), "waits for ? unfinished parent tasks"},
		{cause.Because(cause.ParentsPending, "1"), "waits for 1 unfinished parent task"},
		{cause.Because(cause.NextInLine, "1"), "1 worker has room, and the task is among the next to be assigned"},
		{cause.Because(cause.NextInLine, "3"), "3 workers have room, and the task is among the next to be assigned"},
		{cause.Because("OF_A_LATER_VERSION", "x"), "OF_A_LATER_VERSION x"},
		{
			cause.Because(cause.NoWorkerForAllTasks).From(lacks("a", cause.Because(cause.ActionMissing, "x"), cause.Because(cause.LabelMissing, "gpu")), lacks("b", cause.Because(cause.SlotsTooFew, "t"))),
			`the run is HARD, and no live worker can run all of its tasks: "a" (id) has not registered the action "x", does not match the required label "gpu"; ` +
				`"b" (id) has fewer slots than the task "t" needs; start a worker that can`,
		},
		{
			cause.ScheduleTimeout.Because("t", "5s").From(cause.Because(cause.PinPlaceEmpty, "HARD", "w", "id", "run", "3s", "box").From(cause.Silent.Because())),
			`SCHEDULE_TIMEOUT: no worker took the task "t" within its schedule timeout of 5s; PIN_WORKER_LOST: the run is pinned HARD to worker "w" (id), ` +
				"which was lost 3s ago (it sent no heartbeat)",
		},
		{cause.ScheduleTimeout.Because("t", "5s"), `SCHEDULE_TIMEOUT: no worker took the task "t" within its schedule timeout of 5s; : `},
	} {
		if got := say.Reason(c.why); got != c.want {
			t.Errorf("%s: got\n%s\nwant\n%s", c.why.Code, got, c.want)
		}
	}
}

// The commands for pins refuse a run that has failed, or that has lost its pin already.
func TestEndedWaitHasNoAdviceAboutThePin(t *testing.T) {
	advised := 0
	for _, code := range declaredCodes(t) {
		wait := cause.Because(code, "HARD", "w", "id", "run", "3s", "box").From(cause.Silent.Because())
		if !strings.Contains(say.Reason(wait), "`limpet pin ") {
			continue
		}
		advised++
		for _, end := range []cause.Reason{
			cause.PinLost.Because("t"), cause.ScheduleTimeout.Because("t", "5s"), cause.Because(cause.RepinnedWhenLost), cause.Because(cause.RestartedWhenLost),
		} {
			if got := say.Reason(end.From(wait)); strings.Contains(got, "`") || !strings.Contains(got, `worker "w"`) {
				t.Errorf("%s: got %q, want the worker and no command", code, got)
			}
		}
	}
	if advised == 0 {
		t.Error("no waiting task gets advice about its pin")
	}
}

func TestTextsFromUsersAreKept(t *testing.T) {
	timeout := cause.ExecutionTimeout.Because("5s")
	timeoutText := say.Reason(timeout)
	for _, c := range []struct{ got, want string }{
		{say.End(cause.TaskFailed, "boom", nil), "boom"},
		{say.End(cause.TaskFailed, "", nil), "the task failed without an error message"},
		{say.End(cause.ExecutionTimeout, "", &timeout), timeoutText},
		{say.End(cause.ExecutionTimeout, "as an older version said it", nil), "as an older version said it"},
		{say.End(cause.EndNone, "", nil), ""},
		{say.End(cause.NotNeeded, "", nil), ""},
		{say.AuditReason("for the upgrade", nil), "for the upgrade"},
		{say.AuditReason("", &timeout), timeoutText},
	} {
		if c.got != c.want {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
	}
}

// Names from users must be quoted in commands. A worker named --help must not change what the command does.
func TestNamesAreQuotedInCommands(t *testing.T) {
	for name, want := range map[string]struct{ resume, put, agent string }{
		"gpu-1":        {"limpet worker resume gpu-1", "`limpet rate-limit put gpu-1 --limit N`", "`limpet agent --identity gpu-1`"},
		"--help":       {"limpet worker resume -- --help", "`limpet rate-limit put --limit N -- --help`", "`limpet agent --identity=--help`"},
		"my rack":      {"limpet worker resume 'my rack'", "`limpet rate-limit put 'my rack' --limit N`", "`limpet agent --identity 'my rack'`"},
		"$(rm x)":      {"limpet worker resume '$(rm x)'", "`limpet rate-limit put '$(rm x)' --limit N`", "`limpet agent --identity '$(rm x)'`"},
		"a`b {1}":      {"limpet worker resume 'a`b {1}'", "`limpet rate-limit put 'a`b {1}' --limit N`", "`limpet agent --identity 'a`b {1}'`"},
		"x\u202egpj.a": {`limpet worker resume "$(printf 'x\342\200\256gpj.a')"`, "`limpet rate-limit put \"$(printf 'x\\342\\200\\256gpj.a')\" --limit N`", "`limpet agent --identity \"$(printf 'x\\342\\200\\256gpj.a')\"`"},
	} {
		lost := cause.Because(cause.PinAgentLost, "HARD", "w", name, "run", "5s", name)
		if got := say.GuideTo(cause.Because(cause.PinWorkerPaused, "HARD", "w", name), "", "").Do; got != want.resume {
			t.Errorf("name %q: got command %s, want %s", name, got, want.resume)
		}
		if got := say.GuideTo(cause.Because(cause.WorkerPaused), "", name).Do; got != want.resume {
			t.Errorf("worker %q: got command %s, want %s", name, got, want.resume)
		}
		if got := say.Reason(cause.Because(cause.RateUnknown, name)); !strings.Contains(got, want.put) {
			t.Errorf("name %q: got %s, want %s", name, got, want.put)
		}
		if got := say.Reason(lost); !strings.Contains(got, want.agent) {
			t.Errorf("name %q: got %s, want %s", name, got, want.agent)
		}
		full := cause.Because(cause.TenantLiveRuns, "5", "5", name)
		if _, hint := say.Refusal(full); !strings.Contains(hint, strings.NewReplacer("rate-limit put", "tenant set", "--limit", "--live-runs").Replace(want.put)) {
			t.Errorf("tenant %q: got hint %s", name, hint)
		}
		if _, hint := say.StoredRefusal(full); !strings.Contains(hint, "`limpet tenant set "+strconv.Quote(name)+" --live-runs N`") {
			t.Errorf("unexpected stored hint: %s", hint)
		}
		if got := say.Stored(lost); !strings.Contains(got, "`limpet agent --identity "+name+"`") {
			t.Errorf("unexpected stored text: %s", got)
		}
	}
}

// All nodes of a cluster must store the same text. If this fails, restore stored.go.
func TestStoredTextsNeverChange(t *testing.T) {
	all := sha256.New()
	for _, code := range say.AllStored() {
		want, hint := say.StoredRefusal(cause.Because(code, "$1", "$2", "$3", "$4", "$5", "$6").From(cause.Quote("$why"), cause.Quote("$more")))
		fmt.Fprintf(all, "%s\n%s\n%s\n", code, want, hint)
	}
	if got := hex.EncodeToString(all.Sum(nil)); got != "3a2acca8eef4b75ad2719954874d4042971d30f40ef3db2c6263a962322a8db4" {
		t.Errorf("hash of the stored texts changed to %s", got)
	}
}
