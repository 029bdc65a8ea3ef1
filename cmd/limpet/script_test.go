package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type emptyObject struct{}

// startTestNode starts a node with two workers. It returns the address of the node and the path of its admin token.
func startTestNode(t *testing.T) (addr, tokenFile string) {
	t.Helper()
	d := startTestCluster(t, 1)
	return d.GRPC(0), startTestWorkers(t, d, 0)
}

// raftTimeout returns the environment variable with the Raft timeout for a cluster with the given number of nodes. A
// single node can't lose its leadership, so it elects itself as soon as possible. A leader of several nodes must keep
// its leadership even if a busy machine delays it.
func raftTimeout(nodes int) string {
	if nodes == 1 {
		return "LIMPET_RAFT_TIMEOUT=50ms"
	}
	return "LIMPET_RAFT_TIMEOUT=1s"
}

// prepareTestCluster returns a cluster that has not started yet, and that stops at the end of the test. It sets the
// directory, the ports and the program of d.
func prepareTestCluster(t *testing.T, d *devcluster.Cluster) *devcluster.Cluster {
	t.Helper()
	d.Dir, d.Base, d.Program = filepath.Join(t.TempDir(), "dev"), testkit.FreePorts(t), os.Args[0]
	d.Settings = append(d.Settings, raftTimeout(d.Nodes))
	if _, err := d.Prepare(true); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.Stop)
	t.Cleanup(func() {
		if t.Failed() {
			logEndedNodes(t, d)
		}
	})
	return d
}

// logEndedNodes prints how nodes have ended, and the logs of the nodes that are not running. The logs are removed with the
// test's directory. They are printed in full, because the reason for a crash is followed by long stack traces.
func logEndedNodes(t *testing.T, d *devcluster.Cluster) {
	t.Helper()
	for len(d.Exits()) > 0 {
		e := <-d.Exits()
		t.Logf("%s has ended: %s", e.Name, e.How)
	}
	for n := range d.Nodes {
		if d.PID(n) != 0 {
			continue
		}
		log, err := os.ReadFile(d.Path(d.Name(n), "log"))
		if err != nil {
			t.Logf("%s is not running: %v", d.Name(n), err)
			continue
		}
		t.Logf("%s is not running; its log:\n%s", d.Name(n), log)
	}
}

// startTestCluster starts a cluster whose nodes have the given environment variables.
func startTestCluster(t *testing.T, nodes int, env ...string) *devcluster.Cluster {
	t.Helper()
	d := prepareTestCluster(t, &devcluster.Cluster{Nodes: nodes, Settings: env})
	if _, err := d.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	return d
}

// restartNode starts a node again, and waits until all nodes know the leader.
func restartNode(t *testing.T, d *devcluster.Cluster, name string) {
	t.Helper()
	if _, _, err := d.Restart(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	if _, err := d.AwaitFormed(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// startTestWorkers connects the workers that the scripts need to a node. It returns the path of an admin token.
func startTestWorkers(t *testing.T, d *devcluster.Cluster, node int) (tokenFile string) {
	t.Helper()
	tokenFile = d.Path("node-1", "admin.token")
	c, err := limpet.New(limpet.WithToken(readLine(tokenFile)), limpet.WithEndpoints(d.GRPC(node)))
	if err != nil {
		t.Fatal(err)
	}
	greet := limpet.NewWorkflow[emptyObject](c, "greet", limpet.WithSticky(limpet.Soft))
	hello := limpet.NewTask(greet, "hello", func(ctx limpet.Context, _ emptyObject) (emptyObject, error) {
		ctx.Log("hello from %s", ctx.Worker().Name())
		return emptyObject{}, nil
	})
	limpet.NewTask(greet, "bye", func(limpet.Context, emptyObject) (emptyObject, error) { return emptyObject{}, nil }, limpet.WithParents(hello))
	broken := limpet.NewStandaloneTask(c, "broken", func(limpet.Context, emptyObject) (emptyObject, error) { return emptyObject{}, errors.New("no paper") }, limpet.WithEvents("paper:*"))
	endless := func(ctx limpet.Context, _ emptyObject) (emptyObject, error) {
		<-ctx.Done()
		return emptyObject{}, ctx.Err()
	}
	// The scripts start runs of two workflows. One script cancels all runs of the workflow hold, so the other scripts
	// use the workflow stay.
	hold := limpet.NewStandaloneTask(c, "hold", endless, limpet.WithSticky(limpet.Hard))
	stay := limpet.NewStandaloneTask(c, "stay", endless, limpet.WithSticky(limpet.Hard))
	idle := limpet.NewStandaloneTask(c, "idle", func(limpet.Context, emptyObject) (emptyObject, error) { return emptyObject{}, nil })
	chat := limpet.NewStandaloneTask(c, "chat", func(limpet.Context, emptyObject) (emptyObject, error) { return emptyObject{}, nil })
	approve := limpet.NewStandaloneDurableTask(c, "approve", func(ctx limpet.DurableContext, _ emptyObject) (emptyObject, error) {
		if _, err := limpet.Memo(ctx, "plan", func() (string, error) { return "ship it", nil }); err != nil {
			return emptyObject{}, err
		}
		_, err := ctx.WaitFor(limpet.Any(limpet.Event("approved", limpet.WithScope(ctx.RunID())), limpet.After(24*time.Hour)))
		return emptyObject{}, err
	}, limpet.WithEvictAfter(time.Millisecond))
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 2)
	for name, list := range map[string][]limpet.Definition{"gpu-1": {greet, broken, hold, stay, approve, chat}, "spare": {idle}} {
		w, err := limpet.NewWorker(c, name, limpet.WithWorkflows(list...), limpet.WithIdentity("place-of-"+name), limpet.WithSlots(10), limpet.WithoutGossip(), limpet.WithDrainTimeout(time.Millisecond))
		if err != nil {
			t.Fatal(err)
		}
		go func() { ended <- w.Run(ctx) }()
	}
	t.Cleanup(func() {
		stop()
		if err := errors.Join(<-ended, <-ended, c.Close()); err != nil {
			t.Log(err)
		}
	})
	testkit.WaitFor(t, "both workers", func() bool {
		_, out, _ := runCLI(t, "worker", "list", "--lease", "live", "--no-headers", "--addr", d.GRPC(node), "--token-file", tokenFile)
		return strings.Count(out, "active") == 2
	})
	return tokenFile
}

// publishMessage publishes the text "hello" to a topic, as an SDK does.
func publishMessage(ctx context.Context, addr, tokenFile, namespace, topic string) error {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+readLine(tokenFile))
	_, err = compatv1.NewV1StreamsClient(conn).Publish(ctx, &compatv1.PublishStreamMessageRequest{Namespace: namespace, Topic: topic, Payload: []byte("hello")})
	return errors.Join(err, conn.Close())
}

// TestScripts runs the commands in testdata/script against a real node. There is a file for each group of commands.
func TestScripts(t *testing.T) {
	t.Parallel()
	addr, token := startTestNode(t)
	runScripts(t, addr, token, testscript.Params{Dir: "testdata/script"})
}

// runScripts runs the scripts that the parameters name. Their commands use the given address and token file.
func runScripts(t *testing.T, addr, token string, scripts testscript.Params) {
	t.Helper()
	play := func(ts *testscript.TestScript, args []string) int {
		for flag, value := range map[string]string{"--addr": addr, "--token-file": token} {
			if !slices.Contains(args, flag) {
				args = append(args, flag, value)
			}
		}
		return run(context.Background(), args, stdio{strings.NewReader(""), ts.Stdout(), ts.Stderr()})
	}
	// The scripts run in parallel and share their workers. key.txt drains one of them, so it runs alone.
	var workers sync.RWMutex
	testscript.Run(t, testscript.Params{
		Dir: scripts.Dir, Files: scripts.Files,
		Setup: func(env *testscript.Env) error {
			turn := workers.RLocker()
			if filepath.Base(env.WorkDir) == "script-key" {
				turn = &workers
			}
			turn.Lock()
			env.Defer(turn.Unlock)
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			// The line "limpet ARG..." in a script runs this command. The command must succeed.
			"limpet": func(ts *testscript.TestScript, _ bool, args []string) {
				if code := play(ts, args); code != exitOK {
					ts.Fatalf("exit %d", code)
				}
			},
			// The line "exits CODE ARG..." runs a command that must end with this exit code.
			"exits": func(ts *testscript.TestScript, _ bool, args []string) {
				if code := play(ts, args[1:]); strconv.Itoa(code) != args[0] {
					ts.Fatalf("exit %d", code)
				}
			},
			// The line "publish NAMESPACE TOPIC" publishes a message, for which there is no command.
			"publish": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Check(publishMessage(t.Context(), addr, token, args[0], args[1]))
			},
			// The line "await PATTERN ARG..." repeats a command until its output matches the pattern.
			"await": func(ts *testscript.TestScript, _ bool, args []string) {
				pattern := regexp.MustCompile(args[0])
				for end := time.Now().Add(testkit.Patience); ; time.Sleep(50 * time.Millisecond) {
					var out strings.Builder
					full := append(slices.Clone(args[1:]), "--addr", addr, "--token-file", token)
					if code := run(context.Background(), full, stdio{strings.NewReader(""), &out, ts.Stderr()}); code != exitOK {
						ts.Fatalf("exit %d", code)
					}
					if pattern.MatchString(out.String()) {
						_, _ = ts.Stdout().Write([]byte(out.String()))
						return
					}
					if time.Now().After(end) {
						ts.Fatalf("the output is still:\n%s", &out)
					}
				}
			},
			// The line "keep NAME [PATTERN]" stores the output of the last command in a variable. With a pattern, it
			// stores only the part that the first group of the pattern matches.
			"keep": func(ts *testscript.TestScript, _ bool, args []string) {
				text := strings.TrimSpace(ts.ReadFile("stdout"))
				if len(args) > 1 {
					m := regexp.MustCompile(args[1]).FindStringSubmatch(text)
					if m == nil {
						ts.Fatalf("%s is not in %q", args[1], text)
					}
					text = m[1]
				}
				ts.Setenv(args[0], text)
			},
		},
	})
}

// These commands are in no script, because they run for a long time or need another setup. They have their own tests.
var commandsWithoutScript = []string{
	"limpet agent", "limpet bench", "limpet dev", "limpet lab", "limpet recover", "limpet server", "limpet snapshot restore", "limpet top", "limpet completion", "limpet help",
}

func TestEveryCommandHasAScript(t *testing.T) {
	played := map[string]bool{}
	files, err := filepath.Glob("testdata/script/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	root := newRoot(stdio{strings.NewReader(""), &strings.Builder{}, &strings.Builder{}})
	for _, file := range files {
		for line := range strings.Lines(readLine(file)) {
			words := strings.Fields(line)
			if len(words) > 1 && words[0] == "exits" {
				words = words[1:]
			} else if len(words) == 0 || words[0] != "limpet" {
				continue
			}
			if cmd, _, err := root.Find(words[1:]); err == nil {
				played[cmd.CommandPath()] = true
			}
		}
	}
	var look func(*cobra.Command)
	look = func(cmd *cobra.Command) {
		for _, x := range cmd.Commands() {
			if slices.ContainsFunc(commandsWithoutScript, func(name string) bool { return x.CommandPath() == name }) || x.Hidden {
				continue
			}
			if look(x); x.Runnable() && !x.HasSubCommands() && !played[x.CommandPath()] {
				t.Errorf("no script in testdata/script plays `%s`", x.CommandPath())
			}
		}
	}
	look(root)
}

// runCLI runs a command line, and returns its exit code and output.
func runCLI(t *testing.T, args ...string) (code int, out, errs string) {
	t.Helper()
	var o, e bytes.Buffer
	code = run(context.Background(), args, stdio{strings.NewReader(""), &o, &e})
	return code, o.String(), e.String()
}
