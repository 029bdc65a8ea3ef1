package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// registerOnce registers this process as a worker at the address in its environment.
func registerOnce() compat.DispatcherClient {
	conn, err := grpc.NewClient(os.Getenv("LIMPET_ADDR"), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(bearerToken(os.Getenv("LIMPET_TOKEN"))))
	if err == nil {
		_, err = compat.NewDispatcherClient(conn).Register(context.Background(), &compat.WorkerRegisterRequest{WorkerName: "w", Actions: []string{"a:b"}})
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	return compat.NewDispatcherClient(conn)
}

// listenOnce registers this process as a worker and opens an assignment stream. When the stream ends, it waits until
// the agent stops it.
func listenOnce() {
	if s, err := registerOnce().ListenV2(context.Background(), &compat.WorkerListenRequest{WorkerId: "w"}); err == nil {
		_, _ = s.Recv()
	}
	time.Sleep(time.Hour)
}

// runAgent runs an agent whose program is a worker or, if arg contains one, a shell script.
func runAgent(arg string) {
	args := strings.SplitN(arg, " ", 3)
	self, _ := os.Executable()
	command := []string{self}
	if len(args) > 2 {
		command = []string{"sh", "-c", args[2]}
	}
	_ = os.Setenv(testActionVariable, "worker")
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	code, err := Run(context.Background(), Config{
		Command: command, Addrs: args[:1], Token: "t", DataDir: args[1], NoGossip: true, State: StateDisk, Restart: Restart(os.Getenv("RESTART")), RestartMax: time.Millisecond,
		Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)), Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Signals: signals,
	})
	if err != nil {
		fmt.Println(err)
		os.Exit(2)
	}
	os.Exit(code)
}

// startAgent starts an agent in a separate process. It waits until the worker is registered or the agent has ended.
func startAgent(t *testing.T, addr, dir string) (cmd *exec.Cmd, out *programOutput) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd, out = exec.CommandContext(t.Context(), self), &programOutput{hasText: make(chan struct{}, 1)}
	cmd.Env = append(os.Environ(), testActionVariable+"=agent "+addr+" "+dir)
	cmd.Stdout = out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	<-out.hasText
	return cmd, out
}

// An agent must refuse a copy of the data directory of an agent that is still running. If it reported to the cluster
// that the worker has ended, the cluster would start the worker's task a second time.
func TestAgentRejectsCopyOfUsedDirectory(t *testing.T) {
	node, base := nodetest.StartOnPort(t), t.TempDir()
	dir, other := filepath.Join(base, "one"), filepath.Join(base, "two")
	first, out := startAgent(t, node.Addr, dir)
	if out.String() != "ready\n" {
		t.Fatalf("the first agent printed %s, want ready", out)
	}
	if err := os.CopyFS(other, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	second, refusal := startAgent(t, node.Addr, other)
	err := second.Wait()
	for _, want := range []string{ErrTaken.Error(), fmt.Sprintf(" %d ", first.Process.Pid), fmt.Sprintf("%q", dir), "127.0.0.1:", fmt.Sprintf("%q", other), "--identity"} {
		if err == nil || !strings.Contains(refusal.String(), want) {
			t.Errorf("the second agent ended with %v, and its output does not contain %q: %s", err, want, refusal)
		}
	}
	for len(node.Calls) > 0 {
		if c := <-node.Calls; c.Method == "ReportExit" {
			t.Errorf("the cluster received %v, want no exit report while the first agent runs", c.Request)
		}
	}
	// After the first agent has ended, an agent with the copy may continue, and must report the exit of the first one.
	if err := first.Process.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	_ = first.Wait()
	if _, out := startAgent(t, node.Addr, other); out.String() != "ready\n" {
		t.Errorf("after the end of the first agent, the second one printed %s, want ready", out)
	}
	if r := node.Next(t, "ReportExit").Request.(*limpetv1.ReportExitRequest); r.GetWorkerId() != "w" { //nolint:forcetypeassert // requests of ReportExit have this type
		t.Errorf("the cluster received %v, want an exit report for worker w", r)
	}
}

// If this machine can't prove that the previous process has ended, the agent must ask the cluster.
func TestForeignDataDirAsksCluster(t *testing.T) {
	for _, c := range []struct {
		name  string
		agent holder
		held  bool
	}{
		{"another machine, where the worker lives", holder{PID: 7, Boot: "b", Host: "box", Dir: "/srv/gpu-1", Identity: "gpu-1"}, true},
		{"another machine, and nobody has the place", holder{PID: 7, Boot: "b", Host: "box", Dir: "/srv/gpu-1", Identity: "gpu-1"}, false},
		{"a stored record without its process, whose worker lives", holder{}, true},
		{"a stored record without its process, and nobody has the place", holder{}, false},
		{"a copy for another place", holder{PID: 7, Boot: "b", Identity: "gpu-2"}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				node, set := startNode(t)
				dir := t.TempDir()
				p := openTestDir(t, dir, "gpu-1")
				p.ownHolder = c.agent
				if err := errors.Join(p.recordStart("life-1"), p.recordWorker("w1"), p.close()); err != nil {
					t.Fatal(err)
				}
				if c.held {
					node.SetIdentityStatus(&limpetv1.GetPlaceResponse{Held: true, WorkerId: "w1", Lease: "live", Node: "node-2"})
				}
				a := &Agent{log: discardLogger(), nodes: set, dataDir: openTestDir(t, dir, "gpu-1"), endpoint: "127.0.0.1:9", maxIdentityChecks: 1}
				defer func() { _ = a.dataDir.close() }()
				_, err := a.claimIdentity(t.Context())
				if errors.Is(err, ErrTaken) != c.held || !c.held && err != nil {
					t.Fatalf("got the error %v", err)
				}
				if c.held && (!strings.Contains(err.Error(), c.agent.String()) || !strings.Contains(err.Error(), "node-2")) {
					t.Errorf("the error does not name the process that uses the identity: %v", err)
				}
				if last := a.dataDir.copyOfLastStart(); c.held != (last.Incarnation == "life-1") || !c.held && last.Agent.PID != os.Getpid() {
					t.Errorf("the directory contains the record %+v", last)
				}
				for len(node.Calls) > 0 {
					if call := <-node.Calls; call.Method == "ReportExit" {
						t.Errorf("the cluster received %v, want no exit report", call.Request)
					}
				}
			})
		})
	}
}

// The previous process may have had several workers. The identity is in use while any of them is alive.
func TestIdentityIsInUseWhileAnyWorkerLives(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for _, held := range []string{"w1", "w2", "w3", ""} {
			dir := t.TempDir()
			p := openTestDir(t, dir, "gpu-1")
			p.ownHolder = holder{PID: 7, Boot: "b", Host: "box", Identity: "gpu-1"}
			if err := errors.Join(p.recordStart("life-0"), p.recordWorker("w0"), p.recordStart("life-1"), p.recordWorker("w1"), p.recordWorker("w2"), p.recordWorker("w3"), p.close()); err != nil {
				t.Fatal(err)
			}
			var asked []string
			set := nodetest.AnsweringNodes(t, func(_ string, request, reply any) error {
				id := request.(*limpetv1.GetPlaceRequest).GetWorkerId() //nolint:forcetypeassert // the agent calls only GetPlace here
				asked = append(asked, id)
				reply.(*limpetv1.GetPlaceResponse).Held = id == held //nolint:forcetypeassert // the agent calls only GetPlace here
				return nil
			}, "a:1")
			a := &Agent{log: discardLogger(), nodes: set, dataDir: openTestDir(t, dir, "gpu-1"), maxIdentityChecks: 1}
			_, err := a.claimIdentity(t.Context())
			want := []string{"w1", "w2", "w3"}
			if i := slices.Index(want, held); i >= 0 {
				want = want[:i+1]
			}
			if errors.Is(err, ErrTaken) != (held != "") || !slices.Equal(asked, want) {
				t.Errorf("while %q is alive, got the error %v after requests for %q", held, err, asked)
			}
			if err := a.dataDir.close(); err != nil {
				t.Error(err)
			}
			set.Close()
		}
	})
}

// If the previous process has ended just now, the cluster notices that only when its lease expires. The agent must wait
// for that.
func TestAgentWaitsForFreeIdentity(t *testing.T) {
	for name, c := range map[string]struct {
		then    func(node *nodetest.Node, signals chan os.Signal, cancel func())
		stopped bool
	}{
		"it becomes free":          {func(node *nodetest.Node, _ chan os.Signal, _ func()) { node.SetIdentityStatus(nil) }, false},
		"the agent is told to end": {func(_ *nodetest.Node, signals chan os.Signal, _ func()) { signals <- syscall.SIGTERM }, true},
		"its time is over":         {func(_ *nodetest.Node, _ chan os.Signal, cancel func()) { cancel() }, true},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, identityCheckInterval, func(t *testing.T) {
				node, set := startNode(t)
				signals := make(chan os.Signal, 1)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				node.SetIdentityStatus(&limpetv1.GetPlaceResponse{Held: true, WorkerId: "w1", Lease: "suspect"})
				go func() {
					node.Next(t, "GetPlace")
					c.then(node, signals, cancel)
				}()
				a := &Agent{cfg: Config{Signals: signals}, log: discardLogger(), nodes: set, maxIdentityChecks: maxIdentityChecks}
				if stopped, err := a.awaitFreeIdentity(ctx, "w1", holder{}); stopped != c.stopped || err != nil {
					t.Errorf("got stopped: %v, %v", stopped, err)
				}
			})
		})
	}
}

// The agent must wait up to 45 seconds for its identity, but only as long as another process uses it.
func TestWaitForIdentityDuration(t *testing.T) {
	const s = time.Second
	down := nodetest.UnavailableError()
	for name, c := range map[string]struct {
		held           time.Duration // time until which another process uses the identity
		fails          error
		ends           time.Duration // time when the agent is stopped
		want           time.Duration
		stopped, taken bool
	}{
		"nobody has it":             {},
		"its process is found dead": {held: 10 * s, want: 10 * s},
		"its process lives":         {held: time.Hour, want: 44*s + s/2, taken: true},
		"no node answers":           {held: time.Hour, fails: down, want: 30 * s},
		"the agent is to end":       {held: time.Hour, ends: 3 * s, want: 3 * s, stopped: true},
		"it is to end unanswered":   {held: time.Hour, fails: down, ends: 3 * s, want: 3 * s, stopped: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				set := nodetest.AnsweringNodes(t, func(_ string, _, reply any) error {
					reply.(*limpetv1.GetPlaceResponse).Held = time.Since(began) < c.held //nolint:forcetypeassert // the agent calls only GetPlace here
					return c.fails
				}, "a:1")
				defer set.Close()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.ends > 0 {
					time.AfterFunc(c.ends, cancel)
				}
				a := &Agent{log: discardLogger(), nodes: set, dataDir: &dataDir{identity: "gpu-1"}, maxIdentityChecks: maxIdentityChecks}
				stopped, err := a.awaitFreeIdentity(ctx, "w1", holder{})
				if took := time.Since(began); took != c.want || stopped != c.stopped || errors.Is(err, ErrTaken) != c.taken || !c.taken && err != nil {
					t.Errorf("returned after %v, want %v; stopped: %v, %v", took, c.want, stopped, err)
				}
			})
		})
	}
}
