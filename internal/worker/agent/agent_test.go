package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// testActionVariable is the environment variable that makes this test binary act as the program of an agent.
const testActionVariable = "LIMPET_AGENT_TEST_ACT"

func TestMain(m *testing.M) {
	switch do, arg, _ := strings.Cut(os.Getenv(testActionVariable), " "); do {
	case "":
		// Under nohup, this process ignores SIGHUP, and its child processes would ignore it too. A handler prevents
		// that, because child processes don't inherit handlers.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
		os.Exit(m.Run())
	case "exit":
		code, _ := strconv.Atoi(arg)
		os.Exit(code)
	case "env":
		for _, e := range os.Environ() {
			if strings.HasPrefix(e, "HATCHET_") || strings.HasPrefix(e, "LIMPET_") || strings.HasPrefix(strings.ToLower(e), "no_proxy=") {
				fmt.Println(e)
			}
		}
	case "wait": // exits with 7 after SIGTERM
		c := make(chan os.Signal, 1)
		signal.Notify(c, syscall.SIGTERM)
		fmt.Println("ready")
		<-c
		os.Exit(7)
	case "told": // exits with the number of the signal that it receives
		c := make(chan os.Signal, 1)
		signal.Notify(c, syscall.SIGTERM, syscall.SIGINT)
		fmt.Println("ready")
		if s, ok := (<-c).(syscall.Signal); ok {
			os.Exit(int(s))
		}
	case "plain": // does not handle signals
		fmt.Println("ready")
		time.Sleep(time.Hour)
	case "deaf":
		signal.Ignore(syscall.SIGTERM)
		fmt.Println("ready")
		time.Sleep(time.Hour)
	case "worker": // registers a worker and runs until it is stopped
		registerOnce()
		fmt.Println("ready")
		time.Sleep(time.Hour)
	case "listener": // registers a worker with an assignment stream, and runs until it is stopped
		listenOnce()
	case "restless": // a worker that fails twice and then succeeds
		registerOnce()
		failFirstTwoStarts(arg)
	case "agent": // an agent in a separate process; arg contains the address of the node and the data directory
		runAgent(arg)
	case "count": // fails twice and then succeeds
		failFirstTwoStarts(arg)
	}
	os.Exit(0)
}

// failFirstTwoStarts records a start of the program in a file. At the first two starts, it exits with an error.
func failFirstTwoStarts(file string) {
	raw, _ := os.ReadFile(file)
	_ = os.WriteFile(file, append(raw, '.'), 0o600)
	if len(raw) < 2 {
		os.Exit(3)
	}
}

// programOutput records the output of a program. Its channel receives a value when the program has printed something.
type programOutput struct {
	mu      sync.Mutex
	text    bytes.Buffer
	hasText chan struct{}
}

func (o *programOutput) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	select {
	case o.hasText <- struct{}{}:
	default:
	}
	return o.text.Write(b)
}

func (o *programOutput) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// testConfig returns the configuration of an agent whose program is this test binary. The parameter do selects what the
// program does; see TestMain.
func testConfig(t *testing.T, do string) (Config, *programOutput) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(testActionVariable, do)
	out := &programOutput{hasText: make(chan struct{}, 1)}
	return Config{
		Command: []string{self}, Addrs: []string{nodetest.StartOnPort(t).Addr}, Token: "the-token", DataDir: t.TempDir(), NoGossip: true, State: StateDisk,
		Logger: discardLogger(), Stdout: out, Stderr: out, RestartMax: time.Millisecond,
	}, out
}

func TestRunReturnsExitCodeOfProgram(t *testing.T) {
	for _, c := range []struct {
		do      string
		restart Restart
		want    int
	}{
		{"exit 0", RestartOnFailure, 0},
		{"exit 42", RestartNever, 42},
		{"exit 0", RestartNever, 0},
	} {
		t.Run(c.do+" "+string(c.restart), func(t *testing.T) {
			cfg, _ := testConfig(t, c.do)
			cfg.Restart = c.restart
			if code, err := Run(t.Context(), cfg); err != nil || code != c.want {
				t.Errorf("got %d, %v", code, err)
			}
		})
	}
}

func TestAProgramThatFailsIsStartedAgain(t *testing.T) {
	file := filepath.Join(t.TempDir(), "starts")
	cfg, _ := testConfig(t, "count "+file)
	code, err := Run(t.Context(), cfg)
	if raw, _ := os.ReadFile(file); err != nil || code != 0 || string(raw) != "..." {
		t.Errorf("got %d, %v after %d starts, want 0 after 3 starts", code, err, len(raw))
	}
}

func TestEnvironmentOfProgram(t *testing.T) {
	cfg, out := testConfig(t, "env")
	cfg.Identity, cfg.Executable = "gpu-1", "/opt/limpet"
	t.Setenv("LIMPET_BIN", "")
	t.Setenv("HATCHET_CLIENT_HOST_PORT", "somewhere:else")
	t.Setenv("LIMPET_TLS", "true")
	t.Setenv("no_proxy", "")
	t.Setenv("NO_PROXY", "internal.example")
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for line := range strings.Lines(out.String()) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		got[name] = value
	}
	grpc, web := got["LIMPET_ADDR"], got["HATCHET_CLIENT_API_URL"]
	if !strings.HasPrefix(grpc, "127.0.0.1:") || !strings.HasPrefix(web, "http://127.0.0.1:") || web == "http://"+grpc {
		t.Errorf("the program received the gRPC address %q and the HTTP address %q, want two different addresses on 127.0.0.1", grpc, web)
	}
	want := map[string]string{
		"HATCHET_CLIENT_HOST_PORT": grpc, "HATCHET_CLIENT_TLS_STRATEGY": "none", "HATCHET_CLIENT_TOKEN": "the-token", "HATCHET_CLIENT_SERVER_URL": web, "HATCHET_CLIENT_API_URL": web,
		"LIMPET_ADDR": grpc, "LIMPET_TOKEN": "the-token", "LIMPET_TLS": "false", "LIMPET_IDENTITY": "gpu-1", "LIMPET_AGENT": "1", testActionVariable: "env",
		"no_proxy": "internal.example,127.0.0.1", "NO_PROXY": "internal.example,127.0.0.1", "LIMPET_BIN": "/opt/limpet",
	}
	if !maps.Equal(got, want) {
		t.Errorf("the program received the variables %v, want %v", got, want)
	}
}

func TestProgramKeepsItsOwnChoiceOfTheExecutable(t *testing.T) {
	t.Setenv("LIMPET_BIN", "/chosen")
	env := (&Agent{cfg: Config{Executable: "/opt/limpet"}}).environment()
	if !slices.Contains(env, "LIMPET_BIN=/chosen") || slices.Contains(env, "LIMPET_BIN=/opt/limpet") {
		t.Error("the agent has replaced LIMPET_BIN")
	}
}

func TestASignalStopsTheProgram(t *testing.T) {
	for _, c := range []struct {
		do   string
		by   syscall.Signal
		want int
	}{
		{"wait", syscall.SIGTERM, 7},
		{"deaf", syscall.SIGTERM, 128 + int(syscall.SIGKILL)},
		{"told", syscall.SIGTERM, int(syscall.SIGTERM)}, // the agent forwards the signal that it received
		{"told", syscall.SIGINT, int(syscall.SIGINT)},
		{"plain", syscall.SIGTERM, 0}, // exit code 0, because the agent itself has stopped the program
		{"plain", syscall.SIGINT, 0},
	} {
		t.Run(c.do+" "+c.by.String(), func(t *testing.T) {
			cfg, out := testConfig(t, c.do)
			signals := make(chan os.Signal, 2)
			cfg.Signals, cfg.StopTimeout, cfg.Restart = signals, 200*time.Millisecond, RestartAlways
			if c.do != "deaf" {
				cfg.StopTimeout = time.Minute
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			go func() {
				<-out.hasText // the program has started
				signals <- c.by
			}()
			if code, err := Run(ctx, cfg); err != nil || code != c.want {
				t.Errorf("got %d, %v; want %d", code, err, c.want)
			}
		})
	}
}

func TestInvalidConfig(t *testing.T) {
	for _, c := range []struct {
		name, want string
		change     func(*Config)
	}{
		{"no program", "CMD", func(c *Config) { c.Command = nil }},
		{"no token", "token", func(c *Config) { c.Token = "" }},
		{"no directory", "data-dir", func(c *Config) { c.DataDir = "" }},
		{"restart", `restart is "sometimes"`, func(c *Config) { c.Restart = "sometimes" }},
		{"no state", "--state is missing", func(c *Config) { c.State = "" }},
		{"state", `state is "tape"`, func(c *Config) { c.State = "tape" }},
		{"drain", "drain-timeout is -1s", func(c *Config) { c.DrainTimeout = -time.Second }},
		{"pause", "restart-max is -1s", func(c *Config) { c.RestartMax = -time.Second }},
		{"stop", "stop-timeout is -1s", func(c *Config) { c.StopTimeout = -time.Second }},
		{"identity", `identity is " gpu"`, func(c *Config) { c.Identity = " gpu" }},
		{"listen", `listen is "7070"`, func(c *Config) { c.Listen = "7070" }},
		{"no such program", `CMD is "/no/such/program"`, func(c *Config) { c.Command = []string{"/no/such/program"} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg, _ := testConfig(t, "exit 0")
			c.change(&cfg)
			if _, err := Run(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got the error %v, want %q", err, c.want)
			}
		})
	}
}

func TestConfigDefaults(t *testing.T) {
	cfg, _ := testConfig(t, "exit 0")
	cfg.RestartMax, cfg.Token = 0, " the-token\n"
	if err := cfg.setDefaultsAndCheck(); err != nil {
		t.Fatal(err)
	}
	if cfg.Restart != RestartOnFailure || cfg.RestartMax != DefaultRestartMax || cfg.DrainTimeout != DefaultDrainTimeout ||
		cfg.StopTimeout != DefaultStopTimeout || cfg.Listen != DefaultListen || cfg.Token != "the-token" {
		t.Errorf("got the configuration %+v, want the defaults", cfg)
	}
}

// A program that fails rarely must restart quickly, even if it has failed many times.
func TestRestartPauseIsShortAfterSteadyRun(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		longest  time.Duration
		up, want []time.Duration
	}{
		{5 * s, []time.Duration{0, s, steadyRunTime, 0, 0, steadyRunTime + 1, 0}, []time.Duration{s / 2, s, 2 * s, 4 * s, 5 * s, s / 2, s}},
		{s / 10, []time.Duration{0, 0, steadyRunTime + 1}, []time.Duration{s / 10, s / 10, s / 10}},
	} {
		pauses, got := restartBackoff{longestPause: c.longest}, []time.Duration(nil)
		for _, up := range c.up {
			got = append(got, pauses.nextPause(up))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("the pauses after %v are %v, want %v", c.up, got, c.want)
		}
	}
}

// The agent must first drain the worker, then stop the program, and finally report the exit to the cluster.
func TestStopDrainsWorkerAndReportsExit(t *testing.T) {
	cfg, out := testConfig(t, "worker")
	node, signals := nodetest.StartOnPort(t), make(chan os.Signal, 1)
	cfg.Addrs, cfg.Signals, cfg.DrainTimeout, cfg.Restart = []string{node.Addr}, signals, 7*time.Second, RestartAlways
	go func() {
		<-out.hasText // the worker is registered
		signals <- syscall.SIGTERM
	}()
	if code, err := Run(t.Context(), cfg); err != nil || code != 0 {
		t.Errorf("got %d, %v; want exit code 0", code, err)
	}
	life := node.Next(t, "Register").Header.Get(limpetv1.HeaderIncarnation)
	drain := node.Next(t, "DrainWorker")
	if r := drain.Request.(*limpetv1.DrainWorkerRequest); r.GetWorkerId() != "w" || r.GetDeadlineMs() != 7000 { //nolint:forcetypeassert // requests of DrainWorker have this type
		t.Errorf("got the drain request %v, want worker w and a deadline of 7000 ms", r)
	}
	if got := drain.Header.Get(limpetv1.HeaderIncarnation); !slices.Equal(got, life) {
		t.Errorf("the drain request has the incarnation %q, but the worker has %q", got, life)
	}
	exit := node.Next(t, "ReportExit").Request.(*limpetv1.ReportExitRequest) //nolint:forcetypeassert // requests of ReportExit have this type
	if exit.GetWorkerId() != "w" || exit.GetIncarnation() != life[0] || !strings.Contains(exit.GetReason(), "terminated") {
		t.Errorf("got the exit report %v, want worker w, its incarnation, and a reason with the word terminated", exit)
	}
}

// A restarted program still has its state if this is on a disk, but not if it was in memory. Then the worker must
// register with a new generation, which tells the cluster that the runs pinned to it can't continue there.
func TestGenerationDependsOnState(t *testing.T) {
	for state, want := range map[State]int{StateDisk: 1, StateMemory: 3} {
		t.Run(string(state), func(t *testing.T) {
			cfg, _ := testConfig(t, "restless "+filepath.Join(t.TempDir(), "starts"))
			node := nodetest.StartOnPort(t)
			cfg.Addrs, cfg.State, cfg.Identity = []string{node.Addr}, state, "gpu-1"
			if code, err := Run(t.Context(), cfg); err != nil || code != 0 {
				t.Fatalf("got %d, %v; want exit code 0", code, err)
			}
			generations, lives := map[string]bool{}, map[string]bool{}
			for range 3 {
				c := node.Next(t, "Register")
				labels := c.Request.(*compat.WorkerRegisterRequest).GetLabels() //nolint:forcetypeassert // requests of Register have this type
				if got := labels[limpetv1.LabelIdentity].GetStrValue(); got != "gpu-1/w" {
					t.Errorf("the worker has the identity %q, want gpu-1/w", got)
				}
				generation := labels[limpetv1.LabelGeneration].GetStrValue()
				generations[generation] = true
				if strings.HasPrefix(generation, limpetv1.MemoryGenerationPrefix) != (state == StateMemory) {
					t.Errorf("got the generation %q; only state in memory must have the prefix", generation)
				}
				life := c.Header.Get(limpetv1.HeaderIncarnation)[0]
				lives[life] = true
				if r := node.Next(t, "ReportExit").Request.(*limpetv1.ReportExitRequest); r.GetIncarnation() != life { //nolint:forcetypeassert // requests of ReportExit have this type
					t.Errorf("after the exit of %s, the cluster received %v, want the incarnation of this start", life, r)
				}
			}
			if len(generations) != want || len(lives) != 3 {
				t.Errorf("three starts had %d generations and %d incarnations, want %d and 3", len(generations), len(lives), want)
			}
		})
	}
}

// If two agents with the same identity both restarted their programs, they would replace each other forever.
func TestAgentEndsWhenReplaced(t *testing.T) {
	cfg, _ := testConfig(t, "listener")
	node := nodetest.StartOnPort(t)
	cfg.Addrs, cfg.Restart = []string{node.Addr}, RestartAlways
	go func() { node.Stream(t).End(status.Error(codes.FailedPrecondition, "a newer start took the place")) }()
	if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrFenced) {
		t.Errorf("got the error %v, want ErrFenced", err)
	}
	for len(node.Calls) > 0 {
		if c := <-node.Calls; c.Method == "ReportExit" || c.Method == "DrainWorker" {
			t.Errorf("the agent called %s for a worker that belongs to another process", c.Method)
		}
	}
}
