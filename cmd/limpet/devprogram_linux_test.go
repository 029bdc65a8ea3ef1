package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// reloadedVersionVariable makes the test program run as the worker of `limpet dev`. Its value is the version of the code.
const reloadedVersionVariable = "RELOADED_VERSION"

// savedCounter counts its calls, and keeps the count in a file only by Save.
type savedCounter struct {
	limpet.Instance
	calls int
}

func (c *savedCounter) Load(limpet.Context) (err error) {
	c.calls, err = strconv.Atoi(cmp.Or(readLine("count.json"), "0"))
	return err
}

func (c *savedCounter) Save(limpet.Context) error {
	return os.WriteFile("count.json", []byte(strconv.Itoa(c.calls)), 0o600)
}

func init() { //nolint:gochecknoinits // TestMain is also for other systems
	if version := os.Getenv(reloadedVersionVariable); version != "" {
		if err := runReloadedWorker(version); err != nil {
			panic(err)
		}
		os.Exit(0)
	}
}

// notebookVersion is the version of the program that serves the class "notebook" instead.
const notebookVersion = "notebook"

// runReloadedWorker serves the class "counter". Its method waits while the file "hold" exists. After SIGTERM, the program
// writes the file "exited".
func runReloadedWorker(version string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := limpet.New()
	if err != nil {
		return err
	}
	class := limpet.NewClass(c, "counter", func() *savedCounter { return &savedCounter{} }, limpet.ClassOptions{Saves: limpet.OnLeave})
	limpet.NewMethod(class, "count", func(x *savedCounter, ctx limpet.Context, _ struct{}) (string, error) {
		for readLine("hold") != "" && ctx.Stream([]byte(".")) == nil {
			time.Sleep(20 * time.Millisecond)
		}
		x.calls++
		return fmt.Sprintf("%s:%d", version, x.calls), nil
	})
	classes := limpet.WithClasses(class)
	if version == notebookVersion {
		classes = limpet.WithClasses(declareNotebook(c))
	}
	w, err := limpet.NewWorker(c, "counter-1", classes)
	if err != nil {
		return err
	}
	return cmp.Or(w.Run(ctx), os.WriteFile("exited", []byte(version), 0o600))
}

// devProject is a folder in which `limpet dev -- sh run.sh` runs.
type devProject struct {
	t     *testing.T
	dir   string
	home  string
	cmd   *exec.Cmd
	out   liveOutput
	pipe  *os.File // is copied to out
	flags []string // for other commands
}

// workerScript returns a script that runs the worker below a shell, which exits on SIGTERM without passing it on.
func workerScript(version string) string {
	return fmt.Sprintf("%s=%s '%s'\necho unreached\n", reloadedVersionVariable, version, os.Args[0])
}

func startDevProject(t *testing.T, script string, flags ...string) *devProject {
	t.Helper()
	p, port := &devProject{t: t, dir: t.TempDir(), home: t.TempDir()}, strconv.Itoa(testkit.FreePorts(t))
	p.flags = []string{"--addr", "127.0.0.1:" + port, "--token-file", filepath.Join(p.dir, devTokenFile())}
	p.save("run.sh", script)
	p.start(append([]string{"--nodes=1", "--base-port", port}, flags...)...)
	return p
}

func (p *devProject) start(flags ...string) {
	t := p.t
	t.Helper()
	p.cmd = exec.CommandContext(t.Context(), os.Args[0], slices.Concat([]string{"dev"}, flags, []string{"--", "sh", "run.sh"})...)
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = writer.Close() }()
	go func() { _, _ = io.Copy(&p.out, reader) }()
	p.pipe, p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr = reader, p.dir, writer, writer
	p.cmd.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "GOTMPDIR=") })
	p.cmd.Env = append(p.cmd.Env, raftTimeout(1), "HOME="+p.home, "LIMPET_TOKEN=stale", "HATCHET_CLIENT_TLS_ROOT_CA_FILE=stale.pem")
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = p.cmd.Wait() // it was killed, or the test has waited already
		if d, err := devcluster.Load(filepath.Join(p.dir, devcluster.DefaultDir)); err == nil {
			d.Stop()
		}
		_ = p.pipe.Close() // the test may have closed it
		if t.Failed() {
			t.Log(&p.out)
		}
	})
}

func (p *devProject) save(name, text string) {
	p.t.Helper()
	if err := os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

func (p *devProject) read(name string) string { return readLine(filepath.Join(p.dir, name)) }

func (p *devProject) call() *backgroundCall {
	return startBackgroundCall(p.t, p.flags, "counter/a", "count")
}

func (p *devProject) wantAnswer(call *backgroundCall, want string) {
	p.t.Helper()
	if code := <-call.code; code != exitOK || !strings.HasSuffix(call.out.String(), want+"\n") {
		p.t.Fatalf("got the exit code %d, %q and %s; want %s", code, &call.out, &call.errs, want)
	}
}

// awaitExit waits until a process no longer runs.
func (p *devProject) awaitExit(pid string) {
	p.t.Helper()
	testkit.WaitFor(p.t, "the end of process "+pid, func() bool {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		return err != nil || strings.Contains(string(stat), ") Z ")
	})
}

func TestDevHandsStateOverToNewCode(t *testing.T) {
	t.Parallel()
	p := startDevProject(t, `mktemp -p "$GOTMPDIR" > build; test -x "$LIMPET_BIN" && echo "$LIMPET_DISK" > disk; `+workerScript("a"))
	p.out.await(t, "version 1 serves")
	if got, want := p.read("disk"), filepath.Join(p.home, "limpet-dev"); filepath.Dir(got) != want {
		t.Errorf("the program got the disk %q, want one in %q and an executable LIMPET_BIN", got, want)
	}
	p.wantAnswer(p.call(), "a:1")

	// Files are saved during a call, and again during the hand-over.
	p.save("hold", "yes")
	running := p.call()
	running.out.await(t, ".")
	p.save("solution.py", "") // as the method might do
	p.out.await(t, "no restart for solution.py")
	p.save("run.sh", workerScript("bb"))
	p.out.await(t, "version 1 hands over")
	p.save("run.sh", workerScript("ccc"))
	p.save("hold", "")
	p.wantAnswer(running, "a:2")
	p.out.await(t, "version 2 serves")
	p.wantAnswer(p.call(), "ccc:3")
	if got := p.read("exited"); got != "a" {
		t.Errorf("the worker below the shell could not finish its exit: got %q", got)
	}
	if _, err := os.Stat(p.read("build")); err == nil || p.read("build") == "" {
		t.Errorf("the temporary file %q of `go run` has outlived its version", p.read("build"))
	}

	p.save("run.sh", "if (")
	p.out.await(t, "version 3 ended with status 2")
	waiting := p.call()
	p.save("run.sh", workerScript("d"))
	p.wantAnswer(waiting, "d:4")

	// Ctrl-C also ends a program that reads the output.
	if err := cmp.Or(p.pipe.Close(), p.cmd.Process.Signal(os.Interrupt), p.cmd.Wait()); err != nil {
		t.Fatal(err)
	}
	if count, exited := p.read("count.json"), p.read("exited"); count != "4" || exited != "d" {
		t.Errorf("after Ctrl-C: got the saved count %q from version %q, want 4 from d", count, exited)
	}
	if left, _ := os.ReadDir(p.home); len(left) > 0 {
		t.Errorf("a project without folders has left %v in the home directory", left)
	}
}

// stubbornScript starts a child that ignores SIGTERM, and prints "started".
const stubbornScript = `sh -c 'trap "" TERM; echo $$ > pid; echo started; exec sleep 600' & wait`

func TestDevKeepsTheDiskOfTheUser(t *testing.T) {
	other := t.TempDir()
	if err := os.WriteFile(filepath.Join(other, "dev.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for inherited, want := range map[string]string{
		"/own/disk": "/own/disk", "": "/dev-disk",
		// The shell has read the file env of another cluster, whose directory can be deleted.
		"/project/.limpet-dev/disk": "/dev-disk", filepath.Join(other, "disk"): "/dev-disk",
	} {
		env := programEnvironment([]string{"LIMPET_DISK=" + inherited}, map[string]string{"LIMPET_DISK": "/dev-disk"})
		if env[len(env)-1] != "LIMPET_DISK="+want {
			t.Errorf("got the variables %q, want the disk %s at the end", env, want)
		}
	}
}

func TestKilledDevLeavesNoProgram(t *testing.T) {
	t.Parallel()
	p := startDevProject(t, stubbornScript)
	p.out.await(t, "started\n")
	if err := p.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	p.awaitExit(p.read("pid"))
}

func TestDevLimitsEachWait_Release(t *testing.T) {
	t.Parallel()
	p := startDevProject(t, stubbornScript, "--drain-timeout=3s")
	p.out.await(t, "started\n")
	stubborn := p.read("pid")
	p.save("run.sh", workerScript("a"))
	p.out.await(t, "version 1 still runs")
	p.out.await(t, "version 2 serves")
	p.awaitExit(stubborn)

	p.save("hold", "yes")
	running := p.call()
	running.out.await(t, ".")
	p.save("run.sh", workerScript("bb"))
	p.out.await(t, "waits for counter.count")
	p.out.await(t, "version 3 serves")
	p.save("hold", "")
	p.wantAnswer(running, "bb:1")
}

func TestDevChecksTheProgramBeforeTheClusterStarts(t *testing.T) {
	t.Parallel()
	const notFound = 127
	for line, want := range map[string]int{
		"-- no-such-program": notFound, "sh": exitUsage, "--demo --check -- sh": exitUsage, "--watch no-such-file -- sh": exitUsage, "--drain-timeout 0s -- sh": exitUsage,
	} {
		dir := filepath.Join(t.TempDir(), "data")
		code, _, errs := runCLI(t, append([]string{"dev", "--data-dir", dir}, strings.Fields(line)...)...)
		if _, err := os.Stat(dir); code != want || err == nil {
			t.Errorf("%s: got the exit code %d and %s, want %d and no data", line, code, errs, want)
		}
	}
}

// The measurement fails if state is lost, or if old code answers. It needs `make deps NAME=libraries`.
func TestDevRestartsPythonAndTypeScript_Release(t *testing.T) {
	t.Parallel()
	program, err := testkit.BuildProgram(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "go", "run", "./bench/measure", "reload", "-saves=2", "-base-port", strconv.Itoa(testkit.FreePorts(t)))
	cmd.Dir, cmd.Env = "../..", append(os.Environ(), "LIMPET_BIN="+program)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
