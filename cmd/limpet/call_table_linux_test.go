package main

import (
	"bytes"
	"cmp"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

// printAtWidth returns the output of show on a terminal with the given width, or in a pipe if the width is 0.
func printAtWidth(t *testing.T, width uint16, show func(*client) error) string {
	t.Helper()
	var out bytes.Buffer
	c := &client{io: stdio{out: &out, err: &bytes.Buffer{}}, output: output.Table}
	if width > 0 {
		_, terminal := openTerminal(t)
		if err := unix.IoctlSetWinsize(int(terminal.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Col: width, Row: 24}); err != nil {
			t.Fatal(err)
		}
		c.watchOutput = terminal // decides the style, but gets no text
	}
	if err := show(c); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestTablesOfCallsFitTerminalsAndKeepTheirColumnsInPipes(t *testing.T) {
	t.Setenv("NO_COLOR", "1")
	now := time.Now().UnixMilli()
	call := func(id, key string) *limpetv1.RunInfo {
		return &limpetv1.RunInfo{
			Id: "01a2ca9a-48af-" + id + "-9405-ff02c988b4a9", StickyKey: key, Status: "COMPLETED", CreatedMs: now, FinishedMs: now,
			Call: &limpetv1.CallInfo{Method: "checkout", WaitUs: 1200, Times: &limpetv1.CallTimes{LoadUs: 270, MethodUs: 5900, SaveUs: 140}},
		}
	}
	failed, queued := call("7001", "cart/"+strings.Repeat("k", 100)), call("7002", "cart/ada")
	failed.Error, queued.WaitsBehind = "KeyError: "+strings.Repeat("price ", 30), "slow"
	page := &keyPage{name: "cart/ada", finished: []*limpetv1.RunInfo{failed}, DescribeKeyResponse: &limpetv1.DescribeKeyResponse{
		Methods: []string{"checkout"}, InUse: &limpetv1.GetStickyKeyResponse{Key: heldKey().GetKey(), Runs: []*limpetv1.RunInfo{queued}},
	}}
	keyGet := func(c *client) error { return c.showKeyPage(page) }
	runList := func(runs ...*limpetv1.RunInfo) func(*client) error {
		return func(c *client) error { return c.printRuns(runs) }
	}
	timerCall := call("7003", "cart/ada")
	timerCall.Call.Timer = "remind"
	unfinished := func(c *client) error {
		using := &limpetv1.GetStickyKeyResponse{Runs: []*limpetv1.RunInfo{timerCall}}
		return c.printUnfinishedRuns(&keyPage{DescribeKeyResponse: &limpetv1.DescribeKeyResponse{Methods: []string{"checkout"}, InUse: using}})
	}
	const runColumns = `RUN +WORKFLOW +STATUS +STICKY +PINNED-TO +DONE +AGE +WAITING-FOR +FAILED-TASK +ERROR\n`
	for name, c := range map[string]struct {
		width uint16
		show  func(*client) error
		want  string
	}{
		"key get, pipe":  {0, keyGet, `without calls.*\ncalls .*CALL +METHOD.*` + queued.GetId()},
		"key get, 80":    {80, keyGet, `without calls.*\ncalls .*waits behind slow.*KeyError: price`},
		"key get, 120":   {120, keyGet, `WAIT +LOAD +IN-METHOD +SAVE +ERROR\n01a2ca9a-48af-7001 .*KeyError: price price`},
		"timer, pipe":    {0, unfinished, `STARTED-BY.*timer remind`},
		"run list, pipe": {0, runList(failed, queued), runColumns},
		"run list, 80":   {80, runList(failed, queued), `^CALL +KEY +METHOD +STATUS +DETAILS\n.*KeyError`},
		"run list, 120":  {120, runList(failed, queued), `KeyError: price.*cart/ada +checkout .*waits behind slow`},
		"similar IDs":    {120, runList(queued, queued), queued.GetId()},
		"other runs":     {200, runList(queued, &limpetv1.RunInfo{}), `^RUN .* KEY +FAILED-TASK`},
	} {
		got := printAtWidth(t, c.width, c.show)
		if !regexp.MustCompile("(?s)" + c.want).MatchString(got) {
			t.Errorf("%s: want %s, got:\n%s", name, c.want, got)
		}
		for line := range strings.SplitSeq(got, "\n") {
			if c.width > 0 && len(line) > int(c.width) && !strings.HasPrefix(line, "for the key's log") {
				t.Errorf("%s: the line %q is too long", name, line)
			}
		}
	}
}

func TestKeyOfAClassHasItsOwnPage(t *testing.T) {
	t.Setenv("NO_COLOR", "1")
	type (
		described = limpetv1.DescribeKeyResponse
		info      = limpetv1.StickyKeyInfo
	)
	methods := []string{"say"}
	call := []*limpetv1.RunInfo{{Id: "r", Status: "RUNNING", Call: &limpetv1.CallInfo{Method: "say"}}}
	using := func(k *info, runs ...*limpetv1.RunInfo) *limpetv1.GetStickyKeyResponse {
		return &limpetv1.GetStickyKeyResponse{Key: k, Runs: runs, FreeWorkflow: "chat-free"}
	}
	busy := using(&info{State: "busy", Worker: "w", WorkerName: "one", WorkerStatus: "live", Warm: true, Fence: 7}, call...)
	stored := &limpetv1.StoredKeyInfo{
		Fields: []*limpetv1.StateField{{Name: "n", Value: "1"}}, Lists: []*limpetv1.ListInfo{{Name: "lines"}},
		Timers: []*limpetv1.TimerInfo{{Name: "remind", RunId: "r", IsRunning: true}},
	}
	const workflowPage = `^key .*\nstate +busy, warm\nworker +one \(w, lease live\).*\nfence +7\nleaves .* without runs\nsaved `
	wordsOfWorkflows := regexp.MustCompile(`(?i)\b(runs?|tasks?|warm|cold|lease|unbound|sticky|pin)\b`)
	for name, c := range map[string]struct {
		key  *described
		want string // "" for the page of a workflow's key
	}{
		"stored": {
			&described{Methods: methods, IsStoredClass: true, InUse: busy, Stored: stored},
			`^key .*\nworker +one .*\ninstance +in memory, busy\nleaves [^\n]*\ncalls .*\nFIELD .*\nLIST .*\nTIMER .*\nCALL `,
		},
		"own store":   {&described{Methods: methods, InUse: busy}, `hook save\nfence +7\n`},
		"leaving":     {&described{Methods: methods, InUse: using(&info{Worker: "w", ClosingReason: "idle", FreeRun: "f"})}, `leaving memory \(idle\)\nsaved`},
		"worker away": {&described{Methods: methods, InUse: using(&info{Worker: "w", WorkerLost: true})}, `away\nleaves .* on_lost`},
		"worker gone": {&described{Methods: methods, InUse: using(&info{Worker: "w", WorkerLost: true, MovesWithNextRun: true})}, `away\nleaves +with its next call`},
		"no worker":   {&described{Methods: methods, InUse: using(&info{State: "unbound"}, call...)}, `waiting for a worker\ncalls `},
		"cold":        {&described{Methods: methods, InUse: using(&info{State: "busy", Worker: "w"})}, `instance +busy; no call has completed`},
		"deleted":     {&described{Methods: methods}, `its next call creates it`},
		"imported":    {&described{Stored: stored}, `next call loads it.*\nFIELD `},
		"workflow":    {&described{InUse: busy}, ""},
	} {
		show := func(cli *client) error { return cli.showKeyPage(&keyPage{name: "chat/1", DescribeKeyResponse: c.key}) }
		for _, width := range []uint16{100, 0} { // a terminal, and a pipe
			got := printAtWidth(t, width, show)
			if want := cmp.Or(c.want, workflowPage); !regexp.MustCompile("(?s)"+want).MatchString(got) || (c.want != "" && wordsOfWorkflows.MatchString(got)) {
				t.Errorf("%s, width %d: want %s, and no words of workflows for a class, got:\n%s", name, width, want, got)
			}
		}
	}
}

func TestLostWorkersOfAClassShareOneLineOnlyOnATerminal(t *testing.T) {
	t.Setenv("NO_COLOR", "1")
	workers := []*limpetv1.WorkerKeySpace{
		{WorkerName: "old-1", WorkerLost: true, Keys: 3}, {WorkerName: "old-2", WorkerLost: true, Keys: 4}, {WorkerName: "old-3", WorkerLost: true}, {WorkerName: "new"},
	}
	for width, want := range map[uint16]string{0: `old-1.*old-2.*old-3.*new`, 100: `away +7 key.* 2 worker.*VERSION\nnew [^\n]*\n$`} {
		got := printAtWidth(t, width, func(c *client) error { return c.showClass(&limpetv1.GetClassResponse{}, workers) })
		if !regexp.MustCompile("(?s)" + want).MatchString(got) {
			t.Errorf("width %d: want %s, got:\n%s", width, want, got)
		}
	}
}

func TestCheckListsProblemsOnlyOnATerminal(t *testing.T) {
	problems := []*limpetv1.WorkflowProblem{{Workflow: "cart.a", Code: limpetv1.ProblemTimerFails}, {Workflow: "cart.b", Code: limpetv1.ProblemTimerWaits}}
	for width, lines := range map[uint16]int{0: 1, 80: 3} {
		got := printAtWidth(t, width, func(c *client) error {
			_ = c.reportGrade(checkWorkflows(&limpetv1.GetClusterStatusResponse{Problems: problems}), "summary") // only an exit code
			return nil
		})
		if strings.Count(got, "\n") != lines || strings.Count(got, `method "cart.`) != 2 {
			t.Errorf("width %d: got %q, want both methods in %d line(s)", width, got, lines)
		}
	}
}

func TestWrappedLineKeepsThePaddingOfItsLabel(t *testing.T) {
	got := printAtWidth(t, 20, func(c *client) error { c.printWrapped(12, "  timers    one two three"); return nil })
	if want := "  timers    one two\n            three\n"; strings.ReplaceAll(got, "\r", "") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
