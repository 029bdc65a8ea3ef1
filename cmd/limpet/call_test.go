package main

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// liveOutput is an output that a test reads while a command writes it.
type liveOutput struct {
	mu   sync.Mutex
	text strings.Builder
}

func (o *liveOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *liveOutput) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

func (o *liveOutput) await(t *testing.T, text string) {
	t.Helper()
	testkit.WaitFor(t, "the output "+text, func() bool { return strings.Contains(o.String(), text) })
}

type calledClass struct{ limpet.Instance }

// tooLargeClass needs more than the total of the worker of serveCalledClass.
type tooLargeClass struct {
	limpet.Instance

	GPU limpet.Resource `amount:"30"`
}

// serveCalledClass starts a worker with the class "chat", and returns the flags for its cluster. The method "hold" streams
// "before", waits for a value in proceed, and streams "after".
func serveCalledClass(t *testing.T, d *devcluster.Cluster, proceed <-chan struct{}) (flags []string, stop func()) {
	t.Helper()
	addrs, tokenFile := strings.TrimPrefix(d.HostPort(), "ipv4:"), d.Path("node-1", "admin.token")
	c, err := limpet.New(limpet.WithToken(readLine(tokenFile)), limpet.WithEndpoints(strings.Split(addrs, ",")...))
	if err != nil {
		t.Fatal(err)
	}
	class := limpet.NewClass(c, "chat", func() *calledClass { return &calledClass{} }, limpet.ClassOptions{})
	limpet.NewMethod(class, "echo", func(x *calledClass, ctx limpet.Context, in any) ([]any, error) {
		return []any{x.Key, in}, cmp.Or(ctx.Stream([]byte("text")), limpet.StreamValue(ctx, []int{1}))
	})
	limpet.NewMethod(class, "refuse", func(*calledClass, limpet.Context, string) (string, error) {
		return "", &limpet.AppError{Code: "sold_out", Message: "no lamps"}
	})
	limpet.NewMethod(class, "crash", func(*calledClass, limpet.Context, struct{}) (string, error) { panic("no paper") })
	var attempts atomic.Int32
	limpet.NewMethod(class, "flaky", func(_ *calledClass, ctx limpet.Context, _ struct{}) (string, error) {
		if attempts.Add(1)%2 == 1 {
			return "", cmp.Or(ctx.Stream([]byte("first")), os.ErrClosed)
		}
		return "done", ctx.Stream([]byte("second"))
	}, limpet.WithRetries(1))
	limpet.NewMethod(class, "hold", func(_ *calledClass, ctx limpet.Context, _ struct{}) (struct{}, error) {
		err := ctx.Stream([]byte("before "))
		select {
		case <-proceed:
		case <-ctx.Done():
		}
		return struct{}{}, cmp.Or(err, ctx.Stream([]byte("after")))
	})
	var hasFailed atomic.Bool
	limpet.NewMethod(class, "silent", func(_ *calledClass, ctx limpet.Context, _ struct{}) (struct{}, error) {
		if hasFailed.Swap(true) {
			<-ctx.Done()
		}
		return struct{}{}, os.ErrClosed
	}, limpet.WithRetries(1))
	models := limpet.NewClass(c, "model", func() *tooLargeClass { return &tooLargeClass{} }, limpet.ClassOptions{})
	limpet.NewMethod(models, "ask", func(*tooLargeClass, limpet.Context, struct{}) (string, error) { return "", nil })
	w, err := limpet.NewWorker(c, "chat-1", limpet.WithClasses(class, models), limpet.WithResources(map[string]float64{"gpu": 24}), limpet.WithoutGossip())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- w.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := cmp.Or(<-ended, c.Close()); err != nil {
			t.Log(err)
		}
	})
	t.Cleanup(stop)
	flags = []string{"--addr", addrs, "--token-file", tokenFile}
	testkit.WaitFor(t, "the worker", func() bool {
		_, out, _ := runCLI(t, append([]string{"worker", "list", "--lease", "live"}, flags...)...)
		return strings.Contains(out, "chat-1")
	})
	return flags, stop
}

// backgroundCall is a `limpet call` that runs while the test goes on.
type backgroundCall struct {
	out, errs liveOutput
	interrupt context.CancelFunc
	code      chan int
}

func startBackgroundCall(t *testing.T, flags []string, args ...string) *backgroundCall {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	b := &backgroundCall{interrupt: cancel, code: make(chan int, 1)}
	go func() {
		b.code <- run(ctx, slices.Concat([]string{"call"}, args, flags), stdio{strings.NewReader(""), &b.out, &b.errs})
	}()
	return b
}

func TestCallPrintsStreamsResultsAndErrors(t *testing.T) {
	t.Parallel()
	flags, stopWorker := serveCalledClass(t, startTestCluster(t, 1), nil)
	for _, c := range []struct {
		args      []string
		code      int
		out, errs string // parts of the outputs
	}{
		{[]string{"chat/a/ ü..", "echo", "hello"}, exitOK, "text\n[1]\n[\n  \"a/ ü..\",\n  \"hello\"\n]\n", ""},
		{[]string{"Chat/..", "Echo", "-o", "jsonl"}, exitOK, `{"text":"text"}` + "\n" + `{"value":[1]}` + "\n" + `{"output":["..",null],`, ""},
		{[]string{"chat/a", "flaky"}, exitOK, "second\ndone\n", ""},
		{[]string{"chat/a", "flaky", "-o", "json"}, exitOK, `"text": "second"`, ""},
		{[]string{"chat/a", "refuse", "x"}, exitRunFailed, "", "(sold_out): no lamps"},
		{[]string{"chat/a", "refuse", "x", "-o", "json"}, exitRunFailed, `"code": "sold_out"`, `"code": 7`},
		{[]string{"chat/a", "refuse", "42"}, exitRunFailed, "", "--text"},
		{[]string{"chat/a", "crash"}, exitRunFailed, "", "call_test.go"},
		{[]string{"chat/a", "ech"}, exitNotFound, "", `"echo"? All methods: crash, echo, flaky, hold, refuse, silent`},
		{[]string{"cht/a", "echo"}, exitNotFound, "", `"chat"?`},
		{[]string{"chat", "echo"}, exitUsage, "", "CLASS/KEY"},
		{[]string{"chat/" + strings.Repeat("k", 257), "echo"}, exitUsage, "", "KEY"},
		{[]string{"chat/a", "echo", "two", "words"}, exitUsage, "", `"words"`},
	} {
		code, out, errs := runCLI(t, slices.Concat([]string{"call"}, c.args, flags)...)
		if code != c.code || !strings.Contains(out, c.out) || !strings.Contains(errs, c.errs) {
			t.Errorf("%.60q: got the exit code %d, %q and %q; want %d, %q and %q", c.args, code, out, errs, c.code, c.out, c.errs)
		}
	}
	_, echoed, _ := runCLI(t, append([]string{"call", "chat/b", "echo", "7", "-o", "json"}, flags...)...)
	var answer callAnswer
	if err := json.Unmarshal([]byte(echoed), &answer); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"run get " + answer.RunID, exitOK, "argument: 7\n"},
		{"run get " + answer.RunID, exitOK, `result: ["b",7]`},
		{"key get chat/never", exitNotFound, "no state and no calls"},
		{"key get caht/a", exitNotFound, `"chat"?`},
		{"key get warehouse/a", exitNotFound, "limpet key list"},
		{"key logs cht/a", exitOK, `"chat"?`},
		{"key logs chat/never", exitOK, "limpet run list"},
		{"explain chat/never", exitNotFound, "`limpet key get chat/never`"},
	} {
		if code, out, errs := runCLI(t, append(strings.Fields(c.line), flags...)...); code != c.code || !strings.Contains(out+errs, c.want) {
			t.Errorf("%s: got the exit code %d and %q; want %d and %q", c.line, code, out+errs, c.code, c.want)
		}
	}
	for want, words := range map[string][]string{"chat/\t": {"ch"}, "chat/a\t": {"chat/a"}, "refuse\n": {"chat/a", "r"}} {
		if _, out, _ := runCLI(t, slices.Concat([]string{"__complete", "call"}, flags, words)...); !strings.HasPrefix(out, want) {
			t.Errorf("completion of %q: got %q, want %q", words, out, want)
		}
	}

	refused := startBackgroundCall(t, flags, "model/huge", "ask")
	repeated := startBackgroundCall(t, flags, "chat/c", "silent")
	refused.errs.await(t, "30 gpu")
	refused.interrupt()
	if <-refused.code; strings.Contains(refused.errs.String(), "starts again") {
		t.Errorf("a refused claim is reported as a restart: %s", &refused.errs)
	}
	repeated.errs.await(t, "starts again")
	repeated.interrupt()
	<-repeated.code

	running := startBackgroundCall(t, flags, "chat/a", "hold")
	running.out.await(t, "before")
	running.interrupt()
	if code := <-running.code; code != exitRunCancelled {
		t.Errorf("after Ctrl-C: got the exit code %d and %s", code, &running.errs)
	}

	stopWorker()
	waiting := startBackgroundCall(t, flags, "chat/a", "echo")
	waiting.errs.await(t, "no worker")
	waiting.interrupt()
	if code := <-waiting.code; code != exitRunCancelled || waiting.out.String() != "" {
		t.Errorf("without a worker: got the exit code %d and %q", code, &waiting.out)
	}
}

// startingNode is a fake node with the method chat.say. It calls onStart before it answers TriggerRun.
type startingNode struct {
	limpetv1.UnimplementedAdminServer

	onStart func() error
}

const startedRunID = "0190a000-0000-7000-8000-000000000001"

func (startingNode) ListWorkflows(context.Context, *limpetv1.ListWorkflowsRequest) (*limpetv1.ListWorkflowsResponse, error) {
	key := &limpetv1.WorkflowKey{Space: "chat", Expression: state.MethodKeyExpression}
	return &limpetv1.ListWorkflowsResponse{Workflows: []*limpetv1.WorkflowInfo{{Name: "chat.say", Tasks: 1, StickyKey: key}}}, nil
}

func (n startingNode) TriggerRun(context.Context, *limpetv1.TriggerRunRequest) (*limpetv1.TriggerRunResponse, error) {
	return &limpetv1.TriggerRunResponse{Id: startedRunID}, n.onStart()
}

func (startingNode) CancelRun(_ context.Context, r *limpetv1.CancelRunRequest) (*limpetv1.CancelRunResponse, error) {
	return &limpetv1.CancelRunResponse{TaskRuns: []string{r.GetId()}}, nil
}

func TestCallIsNotAbandonedDuringItsStart(t *testing.T) {
	t.Parallel()
	check := func(ctx context.Context, onStart func() error, wantCode int, want string) {
		t.Helper()
		var out, errs liveOutput
		args := []string{"call", "chat/a", "say", "--addr", serveAdmin(t, startingNode{onStart: onStart}), "--token", "t"}
		if code := run(ctx, args, stdio{strings.NewReader(""), &out, &errs}); code != wantCode || !strings.Contains(errs.String(), want) {
			t.Errorf("got the exit code %d and %q; want %d and %q", code, &errs, wantCode, want)
		}
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	check(ctx, func() error { interrupt(); return nil }, exitRunCancelled, startedRunID)
	check(t.Context(), func() error { return status.Error(codes.Unavailable, "no leader") }, exitUnavailable, "may have started")
}

func TestCallContinuesAtAnotherNode_Release(t *testing.T) {
	t.Parallel()
	d, proceed := startTestCluster(t, 3), make(chan struct{})
	flags, stopWorker := serveCalledClass(t, d, proceed)
	for n := range d.Nodes { // one of the nodes has the stream
		call := startBackgroundCall(t, flags, "chat/a", "hold")
		call.out.await(t, "before")
		if _, err := d.Kill(t.Context(), d.Name(n)); err != nil {
			t.Fatal(err)
		}
		proceed <- struct{}{}
		if code := <-call.code; code != exitOK || !strings.HasPrefix(call.out.String(), "before after\n") {
			t.Errorf("without %s: got the exit code %d, %q and %s", d.Name(n), code, &call.out, &call.errs)
		}
		restartNode(t, d, d.Name(n))
	}

	stopWorker()
	call := startBackgroundCall(t, flags, "chat/a", "hold", "--timeout", "5s")
	call.errs.await(t, "no worker")
	d.Stop()
	if code := <-call.code; code != exitUnavailable {
		t.Errorf("without a cluster: got the exit code %d and %s", code, &call.errs)
	}
}

func TestCallTellsTextFromJSON(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "argument")
	if err := os.WriteFile(file, []byte("[1]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const refused = ""
	for _, c := range []struct{ typed, want, wantWithText string }{
		{"hello", `"hello"`, `"hello"`},
		{"", `""`, `""`},
		{"007", `"007"`, `"007"`},
		{"12345678901234567890", `12345678901234567890`, `"12345678901234567890"`},
		{"null", `null`, `"null"`},
		{`"a"`, `"a"`, `"\"a\""`},
		{`{"a":1}`, `{"a":1}`, `"{\"a\":1}"`},
		{" {a: 1}", refused, `" {a: 1}"`},
		{"[1,", refused, `"[1,"`},
		{"@no-such-file", refused, `"@no-such-file"`},
		{"@" + file, `[1]`, strconv.Quote("@" + file)},
		{"-", `true`, `"true"`},
	} {
		for isText, want := range map[bool]string{false: c.want, true: c.wantWithText} {
			got, err := parseCallArgument(c.typed, isText, strings.NewReader("true\n"))
			if string(got) != want || (err != nil) != (want == refused) {
				t.Errorf("%q with --text=%t: got %s and %v, want %s", c.typed, isText, got, err, want)
			}
		}
	}
}

func TestCallEscapesTextOnlyForTerminals(t *testing.T) {
	t.Parallel()
	for isTerminal, want := range map[bool]string{true: "\\x1b[2J\ta\nb\n\\x07\n", false: "\x1b[2J\ta\nb\n\a\n"} {
		var out, errs strings.Builder
		p := &callPrinter{client: &client{io: stdio{nil, &out, &errs}}, isTerminal: isTerminal}
		err := cmp.Or(p.printChunk(limpet.Chunk{Text: "\x1b[2J\ta\nb"}), p.printChunk(limpet.Chunk{NewAttempt: true}), p.printResult(json.RawMessage(`"\u0007"`)))
		if err != nil || out.String() != want || !strings.Contains(errs.String(), "again") {
			t.Errorf("terminal %t: got %q, %q and %v; want %q and a note", isTerminal, &out, &errs, err, want)
		}
	}
}

func TestCallReportsDroppedText(t *testing.T) {
	for _, format := range []string{output.Table, output.JSON, output.JSONLines} {
		var out, errs strings.Builder
		p := &callPrinter{client: &client{io: stdio{nil, &out, &errs}, output: format}}
		err := p.printChunk(limpet.Chunk{Dropped: true})
		if isInStream := format == output.JSONLines; err != nil || strings.Contains(out.String(), `"dropped":true`) != isInStream || strings.Contains(errs.String(), "dropped") == isInStream {
			t.Errorf("format %q: got %q, %q and %v", format, &out, &errs, err)
		}
	}
}

func TestCallRefusesANumberThatIsTooLarge(t *testing.T) {
	if code, _, errs := runCLI(t, "call", "chat/1", "say", `{"id":1e400}`); code != exitUsage || !strings.Contains(errs, `ARGUMENT "1e400"`) {
		t.Errorf("got exit %d with %q, want a usage error with the number", code, errs)
	}
}
