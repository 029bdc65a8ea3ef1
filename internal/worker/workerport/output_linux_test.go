package workerport

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

func (f *fixture) output() string {
	f.t.Helper()
	text, err := f.Output(f.t.Context(), "web")
	must(f.t, err)
	return text
}

// reload makes a server with the option reloading close its listener.
func (f *fixture) reload() {
	f.t.Helper()
	_, c := f.greet()
	_, err := c.Write([]byte("!"))
	must(f.t, err)
	testkit.WaitFor(f.t, "the end of the listener", func() bool {
		listeners, err := findListeners(f.Number("web"))
		return err == nil && len(listeners) == 0
	})
}

func TestLastLines(t *testing.T) {
	for text, want := range map[string]string{
		"":              "",
		"ab\ncd\n":      "ab\ncd\n",
		"x\nab\ncd\n":   "ab\ncd\n",
		"xab\ncd\n":     "cd\n",
		"one\ntwo\n50%": "50%",
		"a long line\n": " line\n",
		"ééé!":          "?éé!",
		"a\xff\xfeb":    "a?b",
	} {
		if got := supervisor.LastLines(text, 6); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestOutputCoversAllProcessesOfThePort(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.slowStart = testkit.Patience
	if got := f.output(); got != "" {
		t.Errorf("got the output %q before any start", got)
	}
	must(t, f.Start(t.Context(), "web", Command{Args: []string{"sh", "-c", "sleep 0.1; echo out; printf err >&2; exit 4"}, NoWait: true}))
	first := fmt.Sprintf("out\nerr\nlimpet: before it listened at %s, sh has exited with status 4\n", f.port("web").address())
	if got := f.output(); got != first {
		t.Errorf("got %q, want %q", got, first)
	}
	f.start()
	f.crash()
	f.greet()
	f.start()
	want := first + lastWords + "\nlimpet: " + testProgram() + " has exited with status 7\n" +
		lastWords + "\nlimpet: " + testProgram() + " was stopped: " + ErrReplaced.Error() + "\n" + lastWords + "\n"
	if got := f.output(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := f.webStatus().GetOutput(); got != "" {
		t.Errorf("a node got the output %q without asking", got)
	}
	_, err := f.Output(t.Context(), "other")
	wantError(t, err, `"other"`)
}

func TestErrorsHaveTheOutputOfAProcessThatLivesOn(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	limits := &f.host.timing
	limits.listenPatience, limits.restartPatience, limits.slowStart = 0, 0, 0
	f.start("reloading")
	f.reload()
	wantText(t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "app crashed")

	must(t, f.Start(t.Context(), "web", Command{Args: []string{"sh", "-c", "echo waiting for changes; touch waits; sleep 100"}, Dir: f.dir, NoWait: true}))
	f.awaitFile("waits")
	wantText(t, f.output(), "waiting for changes")
	wantText(t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "waiting for changes")
}

func TestFloodKeepsOnlyWholeLastLines(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.start("flood", "chatty") // it listens only if nothing has blocked its first 64 MiB
	whole := regexp.MustCompile(`^line \d+ (é){500}$`)
	testkit.WaitFor(t, "a full output", func() bool { return strings.HasPrefix(f.output(), "line") })
	for range 5 {
		text := f.output()
		if len(text) > supervisor.MaxOutputBytes || len(text) < supervisor.MaxOutputBytes-2000 {
			t.Fatalf("got %d bytes", len(text))
		}
		for line := range strings.Lines(text) {
			if !whole.MatchString(strings.TrimSuffix(line, "\n")) {
				t.Fatalf("got the line %q", line)
			}
		}
	}
}

func TestSuspendedSupervisorDoesNotBlockTheOutput(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	hello := f.start()
	f.output()
	must(t, syscall.Kill(hello.Supervisor, syscall.SIGSTOP))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 10_000 { // more orders would fill the pipe
		wantText(t, f.port("web").output(ctx), lastWords)
	}
	must(t, syscall.Kill(hello.Supervisor, syscall.SIGCONT))
	wantText(t, f.output(), lastWords)
}
