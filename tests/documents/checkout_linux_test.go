package documents

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// checkout is a copy of the repository, with a development cluster that runs in it.
type checkout struct {
	dir     string
	cluster string // the command line of the running cluster, or ""
	stop    func() // stops the cluster and its workers
}

// newCheckout copies the repository to a temporary directory and builds the program there.
func newCheckout(t *testing.T) *checkout {
	t.Helper()
	c := &checkout{dir: t.TempDir(), stop: func() {}}
	t.Cleanup(func() { c.stop() })
	c.run(t, root, `git -c safe.directory='*' ls-files -z -co --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C `+c.dir)
	c.run(t, c.dir, `make build
mkdir srv srv/backups
echo s3cret > secret.txt`)
	return c
}

// run runs a shell script in a directory, and ends the test if the script fails.
func (c *checkout) run(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir, cmd.Env = dir, environmentWithoutSettings()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// environmentWithoutSettings returns the environment variables of this process, except for the settings of Limpet and
// the SDKs. They could contain the address of another cluster. It also omits the arguments of the make that runs the tests.
func environmentWithoutSettings() (out []string) {
	for _, variable := range os.Environ() {
		hasPrefix := func(prefix string) bool { return strings.HasPrefix(variable, prefix) }
		if !slices.ContainsFunc([]string{"LIMPET_", "HATCHET_", "ARGS=", "MAKEFLAGS="}, hasPrefix) {
			out = append(out, variable)
		}
	}
	return out
}

// start starts a cluster. The parameter cluster is its command line. For plainCluster, it also starts workers. If this
// cluster is already running, start only restarts the nodes that were killed.
func (c *checkout) start(t *testing.T, cluster string) {
	t.Helper()
	if cluster == c.cluster {
		c.run(t, c.dir, `for n in 1 2 3; do kill -0 "$(cat .limpet-dev/node-$n.pid)" 2>/dev/null || bin/limpet dev start-node $n; done`)
		return
	}
	c.stop()
	if err := os.RemoveAll(filepath.Join(c.dir, ".limpet-dev")); err != nil { // each cluster starts empty
		t.Fatal(err)
	}
	log, err := os.Create(filepath.Join(c.dir, "cluster.log"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, "bash", "-c", "PATH=$PWD/bin:$PATH; exec "+cluster)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = c.dir, environmentWithoutSettings(), log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM} // the cluster stops even if the test is killed
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = 20 * time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stopWorkers := func() {}
	c.cluster, c.stop = cluster, func() {
		stopWorkers()
		cancel()
		_ = cmd.Wait()
		_ = log.Close()
	}
	c.run(t, c.dir, `for _ in $(seq 1200); do [ -s .limpet-dev/token ] && bin/limpet cluster status >/dev/null 2>&1 && exit; sleep 0.1; done; cat cluster.log; exit 1`)
	if cluster == plainCluster {
		stopWorkers = c.startWorkers(t)
	}
	// Some pages inspect or revoke these tokens.
	c.run(t, c.dir, `bin/limpet token create --name anna > anna.token; bin/limpet token create --name leaked > leaked.token`)
}

// input is the input of the workflows that startWorkers serves. To make the test faster, a task takes only 50 ms for
// each second in Sleep.
type input struct {
	Sleep int `json:"sleep"`
}

// startWorkers starts the workers gpu-1 and gpu-2, which execute the workflows that the pages mention. It returns a
// function that stops them.
func (c *checkout) startWorkers(t *testing.T) (stop func()) {
	t.Helper()
	devFile := func(name string) string {
		text, err := os.ReadFile(filepath.Join(c.dir, ".limpet-dev", name))
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(text))
	}
	client, err := limpet.New(limpet.WithToken(devFile("token")), limpet.WithEndpoints(strings.Split(devFile("addr"), ",")...), limpet.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	var workflows []limpet.Definition
	for name, sticky := range map[string]limpet.Sticky{"sticky-dag": limpet.Soft, "sticky-dag-hard": limpet.Hard, "StickyHardWorkflow": limpet.Hard, "report": limpet.Soft, "invoice": limpet.Soft} {
		workflows = append(workflows, limpet.NewStandaloneTask(client, name, func(ctx limpet.Context, in input) (input, error) {
			select {
			case <-time.After(time.Duration(in.Sleep) * 50 * time.Millisecond):
			case <-ctx.Done():
			}
			return in, ctx.Err()
		}, limpet.WithSticky(sticky)))
	}
	idle := limpet.NewStandaloneTask(client, "idle", func(_ limpet.Context, in input) (input, error) { return in, nil })
	stopped := make(chan error, 3)
	run := func(name string, workflows ...limpet.Definition) (stop func()) {
		w, err := limpet.NewWorker(client, name, limpet.WithWorkflows(workflows...), limpet.WithSlots(100), limpet.WithoutGossip(), limpet.WithDrainTimeout(time.Millisecond))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		go func() { stopped <- w.Run(ctx) }()
		return cancel
	}
	stops := []func(){run("gone", idle), run("gpu-1", workflows...), run("gpu-2", workflows...)}
	c.run(t, c.dir, `for _ in $(seq 1200); do [ "$(bin/limpet worker list --lease live --no-headers | wc -l)" = 3 ] && exit; sleep 0.1; done; exit 1`)
	stops[0]() // pages delete the workflow "idle", which is possible only without a worker
	return func() {
		stops[1]()
		stops[2]()
		if err := errors.Join(<-stopped, <-stopped, <-stopped, client.Close()); err != nil {
			t.Log(err)
		}
	}
}
