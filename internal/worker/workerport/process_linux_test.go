package workerport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// lastWords is the last output of each server.
const lastWords = "the last words"

func testProgram() string {
	path, err := os.Executable()
	check(err)
	return path
}

func (f *fixture) server(options ...string) Command {
	return Command{Args: append([]string{testProgram(), "server"}, options...), Dir: f.dir}
}

// start starts a server at the port web, and returns its greeting.
func (f *fixture) start(options ...string) greeting {
	f.t.Helper()
	must(f.t, f.Start(f.t.Context(), "web", f.server(options...)))
	hello, _ := f.greet()
	return hello
}

func (f *fixture) greet() (greeting, net.Conn) {
	f.t.Helper()
	c := f.connect("web")
	return readGreeting(f.t, c), c
}

func readGreeting(t *testing.T, c net.Conn) (hello greeting) {
	t.Helper()
	must(t, json.NewDecoder(c).Decode(&hello))
	return hello
}

// crash makes the server exit, and waits until the host knows that.
func (f *fixture) crash() greeting {
	f.t.Helper()
	hello, c := f.greet()
	_, err := c.Write([]byte("!"))
	must(f.t, err)
	f.awaitProcess(limpetv1.PortStatus_PROCESS_ENDED)
	return hello
}

func (f *fixture) awaitProcess(want limpetv1.PortStatus_Process) {
	f.t.Helper()
	testkit.WaitFor(f.t, want.String(), func() bool { return f.webStatus().GetProcess() == want })
}

func (f *fixture) touch(name string) {
	f.t.Helper()
	must(f.t, os.WriteFile(filepath.Join(f.dir, name), nil, 0o600))
}

func (f *fixture) awaitFile(name string) {
	f.t.Helper()
	testkit.WaitFor(f.t, "the file "+name, func() bool { return exists(filepath.Join(f.dir, name)) })
}

// awaitGate waits until a server with the option gate runs, and returns its process ID.
func (f *fixture) awaitGate() int {
	f.t.Helper()
	f.awaitFile("waiting")
	text, err := os.ReadFile(filepath.Join(f.dir, "waiting"))
	must(f.t, err)
	pid, err := strconv.Atoi(string(text))
	must(f.t, err)
	return pid
}

// isRunning doesn't count zombies, which the first process of a container may never remove.
func isRunning(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

func (g greeting) processes() []int { return append([]int{g.PID}, g.Children...) }

func wantEnded(t *testing.T, pids ...int) {
	t.Helper()
	if i := slices.IndexFunc(pids, isRunning); i >= 0 {
		t.Errorf("process %d of %v still runs", pids[i], pids)
	}
}

func awaitEnd(t *testing.T, pids ...int) {
	t.Helper()
	testkit.WaitFor(t, fmt.Sprint("the end of the processes ", pids), func() bool { return !slices.ContainsFunc(pids, isRunning) })
}

func isLocked(t *testing.T, path string) bool {
	t.Helper()
	syscall.ForkLock.RLock() // the child of another test must not share this lock
	defer syscall.ForkLock.RUnlock()
	file, err := os.Open(path)
	must(t, err)
	defer func() { _ = file.Close() }()
	return syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil
}

func TestProcessGetsOnlyItsEnvironment(t *testing.T) {
	t.Setenv("LIMPET_TOKEN", "secret")
	t.Setenv("HOME", "/home/host")
	t.Setenv("LANG", "C")
	f := newFixture(t)
	must(t, os.Mkdir(filepath.Join(f.dir, "bin"), 0o700))
	must(t, os.Symlink(testProgram(), filepath.Join(f.dir, "bin", "serve")))
	for _, program := range []string{"serve", "bin/serve"} {
		args := []string{"server", "", "two words; $HOME"}
		env := map[string]string{"PATH": "/missing::bin", "LANG": "de", "PORT": "80", "EXTRA": "a=b\n"}
		must(t, f.Start(t.Context(), "web", Command{Args: append([]string{program}, args...), Dir: f.dir, Env: env}))
		hello, _ := f.greet()
		want := []string{"EXTRA=a=b\n", "HOME=/home/host", "LANG=de", "PATH=/missing::bin", fmt.Sprint("PORT=", f.Number("web"))}
		if dir, _ := filepath.EvalSymlinks(f.dir); !slices.Equal(hello.Env, want) || !slices.Equal(hello.Args, args) || hello.Dir != dir {
			t.Errorf("%s: got %+v, want the environment %q", program, hello, want)
		}
	}
}

func TestInvalidCommandLeavesTheProcess(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.start()
	for want, command := range map[string]Command{
		"arguments": {},
		`[""]`:      {Args: []string{""}},
		`"a\x00b"`:  {Args: []string{"sh", "a\x00b"}},
		`"A=B"`:     {Args: []string{"sh"}, Env: map[string]string{"A=B": ""}},
		"SECRET":    {Args: []string{"sh"}, Env: map[string]string{"SECRET": "\x00"}},
		`"/a\x00"`:  {Args: []string{"sh"}, Dir: "/a\x00"},
	} {
		wantError(t, f.Start(t.Context(), "web", command), want, `"web"`)
		command.NoWait = true
		wantError(t, f.Start(t.Context(), "web", command), want, `"web"`)
	}
	wantError(t, f.Start(t.Context(), "other", f.server()), `"other"`)
	if hello, _ := f.greet(); hello.PID != first.PID {
		t.Errorf("got process %d, want %d", hello.PID, first.PID)
	}
}

func TestMissingProgramIsAFailureOfThePort(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.touch("text")
	for want, command := range map[string]Command{
		`"/missing"`:   {Args: []string{"sh"}, Dir: "/missing"},
		`"npx vite"`:   {Args: []string{"npx vite"}},
		`"/elsewhere"`: {Args: []string{"sh"}, Env: map[string]string{"PATH": "/elsewhere"}},
		"./text":       {Args: []string{"./text"}, Dir: f.dir},
	} {
		wantError(t, f.Start(t.Context(), "web", command), want, `"web"`)
		command.NoWait = true
		must(t, f.Start(t.Context(), "web", command))
		wantText(t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), want)
		lines := strings.Split(strings.TrimSpace(f.output()), "\n")
		wantText(t, lines[len(lines)-1], "limpet: ", want)
	}
	must(t, f.Start(t.Context(), "web", Command{Args: []string{"./installed-later", "server"}, Dir: f.dir, NoWait: true}))
	f.refusal("web", limpetv1.PortAnswer_FAILED)
	must(t, os.Symlink(testProgram(), filepath.Join(f.dir, "installed-later")))
	f.greet()
}

func TestStartWithoutWaitLetsRequestsWait(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	command := f.server("gate")
	command.NoWait = true
	must(t, f.Start(ctx, "web", command))
	cancel()
	connected := inBackground(func() net.Conn { _, c := f.request("web"); return c })
	pid := f.awaitGate()
	f.touch("open")
	if got := readGreeting(t, <-connected).PID; got != pid {
		t.Errorf("got process %d, want %d", got, pid)
	}
}

func TestRequestRepeatsAFailedStart(t *testing.T) {
	t.Parallel()
	for name, options := range map[string]Command{"awaited": {}, "in load": {InLoad: true}, "without waiting": {NoWait: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.touch("broken")
			options.Args, options.Dir = f.server("fragile").Args, f.dir
			if err := f.Start(t.Context(), "web", options); (err == nil) != options.NoWait {
				t.Fatalf("got error %v", err)
			}
			wantText(t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "status 3", lastWords)
			must(t, os.Remove(filepath.Join(f.dir, "broken")))
			f.crash()
			f.greet() // the load hasn't seen this process, so it restarts like any other
		})
	}
}

func TestRepairNeedsNoLongPause(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	limits := &f.host.timing
	limits.firstPause, limits.shortPause, limits.maxPause = time.Hour, 0, time.Hour
	f.start("fragile")
	f.crash()
	f.crash()
	wantText(t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "next start is in 1h")
	f.touch("broken")
	f.CallEnded()
	began := time.Now()
	wantText(t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "status 3")
	f.mu.Lock()
	defer f.mu.Unlock()
	if got := time.Until(f.port("web").restartAt); got > failedStartShare*time.Since(began) {
		t.Errorf("got a pause of %v after a start that has failed within %v", got, time.Since(began))
	}
}

// newLoadingFixture returns an instance that isn't ready yet, and a channel for its request for a reload.
func newLoadingFixture(t *testing.T, ports ...PortSpec) (*fixture, chan struct{}) {
	t.Helper()
	f, reload := newFixture(t), make(chan struct{})
	inst, err := f.host.Open(Spec{Space: "class", Key: "key", Fence: 5, Ports: ports, OnNeedsReload: func() { close(reload) }})
	must(t, err)
	f.Close()
	f.Instance = inst
	return f, reload
}

func (f *fixture) startInLoad() {
	f.t.Helper()
	command := f.server("gate")
	command.InLoad = true
	f.touch("open")
	must(f.t, f.Start(f.t.Context(), "web", command))
}

func TestEndOfAServerThatLoadAwaitedNeedsAReload(t *testing.T) {
	t.Parallel()
	f, reload := newLoadingFixture(t, PortSpec{Name: "web"}, PortSpec{Name: "other"})
	f.listen("other")
	f.startInLoad()
	f.Ready()
	pooled := f.connect("other")
	_, c := f.greet()
	_, err := c.Write([]byte("!"))
	must(t, err)
	<-reload
	if _, err := pooled.Write([]byte("a change after the save")); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a request at another port: got error %v, want %v", err, net.ErrClosed)
	}
	if _, err := io.ReadAll(c); errors.Is(err, net.ErrClosed) {
		t.Error("the last answer of the process is cut")
	}
	f.Ready()
	f.refusal("web", limpetv1.PortAnswer_NO_INSTANCE)
	f.refusal("other", limpetv1.PortAnswer_NO_INSTANCE)
	if got := f.refusal("", limpetv1.PortAnswer_NO_INSTANCE).GetPorts()[1]; got.GetRestarts() != 0 || !f.NeedsReload() {
		t.Errorf("got %v, want no restart", got)
	}
	testkit.WaitFor(t, "a warning with the last output", func() bool { return strings.Contains(f.log.String(), lastWords) })
}

func TestServerEndsBeforeItsLoad(t *testing.T) {
	t.Parallel()
	startWithoutWait := func(f *fixture) {
		command := f.server()
		command.NoWait = true
		must(t, f.Start(t.Context(), "web", command))
	}
	for _, startAgain := range []func(*fixture){nil, (*fixture).startInLoad, startWithoutWait} {
		f, reload := newLoadingFixture(t, PortSpec{Name: "web"})
		f.startInLoad()
		must(t, syscall.Kill(f.awaitGate(), syscall.SIGKILL))
		testkit.WaitFor(t, "the end of the server", f.NeedsReload)
		if startAgain != nil {
			startAgain(f)
			f.Ready()
			f.greet()
			select {
			case <-reload:
				t.Error("a load that has started its server again must be repeated")
			default:
			}
		} else {
			f.Ready()
			f.refusal("web", limpetv1.PortAnswer_NO_INSTANCE)
			<-reload
		}
	}
}

func TestLaterStartIsAnOrdinaryOne(t *testing.T) {
	t.Parallel()
	f, _ := newLoadingFixture(t, PortSpec{Name: "web"})
	f.startInLoad()
	f.Ready()
	f.start()
	f.crash()
	f.greet()
}

func TestRepeatedDrainStartsAnEndedProcessForTheSave(t *testing.T) {
	t.Parallel()
	for _, isInLoad := range []bool{false, true} {
		f, _ := newLoadingFixture(t, PortSpec{Name: "web"})
		f.host.timing.slowStart = testkit.Patience
		command := f.server()
		command.InLoad = isInLoad
		must(t, f.Start(t.Context(), "web", command))
		f.Ready()
		hello, c := f.greet()
		must(t, errors.Join(c.Close(), syscall.Kill(hello.PID, syscall.SIGKILL)))
		state := func() limpetv1.PortStatus_Process { return f.describe(0).GetPorts()[0].GetProcess() }
		testkit.WaitFor(t, "the end of the server", func() bool { return state() == limpetv1.PortStatus_PROCESS_ENDED })
		if f.Drain(t.Context()); state() != limpetv1.PortStatus_PROCESS_ENDED {
			t.Errorf("after the first drain, the process is %v", state())
		}
		if f.Drain(t.Context()); (state() == limpetv1.PortStatus_PROCESS_RUNNING) == isInLoad {
			t.Errorf("after the second drain, a process with InLoad %v is %v", isInLoad, state())
		}
	}
}

func TestRestoredServerThatLoadAwaitedNeedsAReload(t *testing.T) {
	t.Parallel()
	f, reload := newLoadingFixture(t, PortSpec{Name: "web", Started: &Command{Args: []string{"true"}, InLoad: true}})
	f.Ready()
	<-reload
	f.refusal("web", limpetv1.PortAnswer_NO_INSTANCE)
}

func TestStandardInputStaysOpen(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	hello := f.start("input")
	input, err := syscall.Open(fmt.Sprintf("/proc/%d/fd/0", hello.PID), syscall.O_RDONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	must(t, err)
	defer func() { _ = syscall.Close(input) }()
	if n, err := syscall.Read(input, make([]byte, 1)); !errors.Is(err, syscall.EAGAIN) {
		t.Errorf("a read of the input: got %d bytes and error %v, want %v", n, err, syscall.EAGAIN)
	}
}

func TestProcessEndsBeforeItListens(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.start()
	f.touch("broken")
	err := f.Start(t.Context(), "web", f.server("flood", "fragile"))
	wantError(t, err, "status 3", "flood", lastWords)
	if len(err.Error()) > errorOutputBytes+1000 {
		t.Errorf("got an error of %d bytes", len(err.Error()))
	}
	syscall.ForkLock.RLock() // a file can't be run while the child of another test has it open for writing
	err = os.WriteFile(filepath.Join(f.dir, "no-format"), []byte{0}, 0o700)
	syscall.ForkLock.RUnlock()
	must(t, err)
	wantError(t, f.Start(t.Context(), "web", Command{Args: []string{"./no-format"}, Dir: f.dir}), syscall.ENOEXEC.Error())
}

func TestStartRefusesAnotherServerAtItsNumber(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.listen("web")
	wantError(t, f.Start(t.Context(), "web", f.server()), f.port("web").address())
}

func TestCloseGivesAllDescendantsTheGrace(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	hello := f.start("children")
	closed := inBackground(func() bool { f.Close(); return true })
	for _, pid := range hello.Children {
		f.awaitFile(fmt.Sprint("term-", pid))
	}
	awaitEnd(t, hello.PID)
	if len(closed) > 0 || !isRunning(hello.Children[0]) || !isRunning(hello.Children[1]) || !isReserved(f.Number("web")) {
		t.Error("the grace has ended with the main process")
	}
	f.touch("leave")
	<-closed
	wantEnded(t, append(hello.processes(), hello.Supervisor)...)
	if logged := f.log.String(); logged != "" {
		t.Errorf("got the log %q", logged)
	}
}

func TestCloseKillsProcessesThatIgnoreSIGTERM(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.stopGrace = 50 * time.Millisecond
	hello := f.start("stubborn", "children")
	must(t, syscall.Kill(hello.Supervisor, syscall.SIGSTOP))
	f.Close()
	wantEnded(t, hello.processes()...)
}

func TestKillSkipsTheGrace(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	hello := f.start("stubborn", "children")
	f.host.Kill()
	f.refusal("web", limpetv1.PortAnswer_NO_INSTANCE)
	awaitEnd(t, hello.processes()...)
	if _, err := f.host.Open(Spec{}); !errors.Is(err, ErrClosed) {
		t.Errorf("got error %v, want %v", err, ErrClosed)
	}
}

// The host runs from a file that an upgrade replaces before the start.
func TestProcessesEndWithAKilledHost(t *testing.T) {
	dir := t.TempDir()
	program, lock := filepath.Join(dir, "host"), filepath.Join(dir, "lock")
	must(t, exec.Command("cp", testProgram(), program).Run())
	host := exec.CommandContext(t.Context(), program, "host", testProgram(), "server", "stubborn", "children")
	host.Dir, host.Stderr, host.SysProcAttr = dir, os.Stderr, &syscall.SysProcAttr{Setpgid: true}
	in, err := host.StdinPipe()
	must(t, err)
	out, err := host.StdoutPipe()
	must(t, err)
	must(t, host.Start())
	must(t, os.Remove(program))
	must(t, os.WriteFile(program, []byte("#!/bin/false\n"), 0o700))
	_, err = io.WriteString(in, "\n")
	must(t, err)
	var number int
	_, err = fmt.Fscan(out, &number)
	must(t, err)
	c, err := net.Dial("tcp4", fmt.Sprint("127.0.0.1:", number))
	must(t, err)
	defer func() { _ = c.Close() }()
	hello := readGreeting(t, c)

	if slices.ContainsFunc(hello.Files, func(file string) bool { return strings.HasPrefix(file, "socket:") || strings.HasSuffix(file, "/lock") }) {
		t.Errorf("the server has inherited %q", hello.Files)
	}
	ignored, err := strconv.ParseUint(hello.IgnoredSignals, 16, 64)
	if must(t, err); ignored&(1<<(syscall.SIGINT-1)|1<<(syscall.SIGHUP-1)) != 0 {
		t.Errorf("the server ignores the signals %s", hello.IgnoredSignals)
	}
	must(t, syscall.Kill(hello.Supervisor, syscall.SIGTERM))
	must(t, syscall.Kill(hello.Supervisor, syscall.SIGSTOP)) // so that the test sees the time between the two ends
	testkit.WaitFor(t, "the supervisor to stop", func() bool {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", hello.Supervisor))
		return strings.Contains(string(stat), ") T ")
	})
	must(t, syscall.Kill(-host.Process.Pid, syscall.SIGKILL))
	_ = host.Wait()
	if !isLocked(t, lock) || !isReserved(number) || !isRunning(hello.PID) {
		t.Error("the lock, the reservation or the server has ended before the supervisor could act")
	}
	must(t, syscall.Kill(hello.Supervisor, syscall.SIGCONT))
	testkit.WaitFor(t, "the end of the lock", func() bool { return !isLocked(t, lock) })
	wantEnded(t, hello.processes()...)
	awaitEnd(t, hello.Supervisor)
}

func TestGroupEndsWithAKilledSupervisor(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.start("children")
	f.touch("leave")
	must(t, syscall.Kill(first.Children[1], syscall.SIGKILL)) // nothing could end this one later
	must(t, syscall.Kill(first.Supervisor, syscall.SIGKILL))
	awaitEnd(t, first.processes()...)
	if hello, _ := f.greet(); hello.PID == first.PID {
		t.Error("the request has started no new process")
	}
}

func TestRequestsStartAnEndedProcessOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.start("children")
	first := f.crash()
	wantEnded(t, first.processes()...)
	testkit.WaitFor(t, "a warning with the last output", func() bool { return strings.Contains(f.log.String(), lastWords) })
	f.touch("leave")
	var requests sync.WaitGroup
	for range 20 {
		requests.Go(func() {
			if got, _ := f.request("web"); got.GetOutcome() != limpetv1.PortAnswer_CONNECTED {
				t.Errorf("got %v", got)
			}
		})
	}
	requests.Wait()
	if got := f.webStatus(); got.GetRestarts() != 1 || got.GetProcess() != limpetv1.PortStatus_PROCESS_RUNNING {
		t.Errorf("got %v, want one restart", got)
	}
}

func TestPauseGrowsWhileTheProcessKeepsEnding(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	limits := &f.host.timing
	limits.firstPause, limits.shortPause, limits.maxPause = time.Hour, 0, 5*time.Hour
	f.start()
	f.crash()
	p := f.port("web")
	for i, wantPause := range []time.Duration{time.Hour, 2 * time.Hour, 4 * time.Hour, 5 * time.Hour, 5 * time.Hour} {
		f.crash()
		for range 3 { // no request starts the process during the pause
			got := f.refusal("web", limpetv1.PortAnswer_FAILED)
			if int(got.GetPorts()[0].GetRestarts()) != i+1 || !strings.Contains(got.GetError(), "status 7") || !strings.Contains(got.GetError(), lastWords) {
				t.Fatalf("got %v, want %d restarts and the last output", got, i+1)
			}
		}
		f.mu.Lock()
		if got := time.Until(p.restartAt).Round(time.Hour); got != wantPause {
			t.Errorf("got a pause of %v after %d restarts, want %v", got, i+1, wantPause)
		}
		p.restartAt = time.Time{}
		f.mu.Unlock()
	}
	f.start()
	f.crash()
	f.greet() // a start has reset the pause
}

func TestRequestWaitsThroughAShortPause(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.start()
	f.crash()
	f.crash()
	f.greet()
}

func TestSlowRestartFailsItsRequestsAndGoesOn(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.restartPatience = 20 * time.Millisecond
	f.touch("open")
	f.start("gate")
	must(t, os.Remove(filepath.Join(f.dir, "open")))
	f.crash()
	if got := f.refusal("web", limpetv1.PortAnswer_FAILED); !strings.Contains(got.GetError(), lastWords) {
		t.Errorf("got %v, want the last output", got)
	}
	f.touch("open")
	f.awaitProcess(limpetv1.PortStatus_PROCESS_RUNNING)
	f.greet()
}

func TestStartReplacesTheProcessAndRequestsWaitForIt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.stopGrace = 50 * time.Millisecond
	first := f.start("stubborn", "children")
	wait := f.BeginStart(t.Context(), "web", f.server("gate"))
	connected := inBackground(func() net.Conn { _, c := f.request("web"); return c })
	second := f.awaitGate()
	wantEnded(t, first.processes()...)
	f.touch("open")
	must(t, wait())
	if got := readGreeting(t, <-connected).PID; got != second {
		t.Errorf("got process %d, want %d", got, second)
	}
}

func TestLastOfSeveralStartsWins(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	waits := []func() error{f.BeginStart(t.Context(), "web", f.server("gate"))}
	first := f.awaitGate()
	for range 5 {
		waits = append(waits, f.BeginStart(t.Context(), "web", f.server("gate")))
	}
	if hello := f.start("last"); !slices.Contains(hello.Args, "last") {
		t.Errorf("got the server %q", hello.Args)
	}
	wantEnded(t, first)
	for _, wait := range waits {
		if err := wait(); !errors.Is(err, ErrReplaced) {
			t.Errorf("got error %v, want %v", err, ErrReplaced)
		}
	}
}

func TestCloseEndsAStartAndItsRequests(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	wait := f.BeginStart(t.Context(), "web", f.server("gate"))
	answered := inBackground(func() *limpetv1.PortAnswer { answer, _ := f.request("web"); return answer })
	pid := f.awaitGate()
	f.Close()
	wantEnded(t, pid)
	if got := <-answered; got.GetOutcome() != limpetv1.PortAnswer_NO_INSTANCE {
		t.Errorf("got %v", got)
	}
	for _, err := range []error{wait(), f.Start(t.Context(), "web", f.server())} {
		if !errors.Is(err, ErrClosed) {
			t.Errorf("got error %v, want %v", err, ErrClosed)
		}
	}
}

func TestContextEndsOnlyAProcessThatDoesNotListen(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	wait := f.BeginStart(ctx, "web", f.server("gate"))
	pid := f.awaitGate()
	cancel()
	err := wait()
	if wantError(t, err, "127.0.0.1", "::1"); !errors.Is(err, context.Canceled) {
		t.Errorf("got error %v, want %v", err, context.Canceled)
	}
	awaitEnd(t, pid)
	f.touch("open")
	f.greet() // a request repeats the cancelled start
	must(t, os.Remove(filepath.Join(f.dir, "open")))

	ctx, cancel = context.WithCancel(t.Context())
	wait = f.BeginStart(ctx, "web", f.server())
	first, _ := f.greet()
	cancel()
	must(t, wait())
	if hello, _ := f.greet(); hello.PID != first.PID {
		t.Errorf("got process %d, want %d", hello.PID, first.PID)
	}
}

func TestRestoredPortStartsItsProcessForARequest(t *testing.T) {
	t.Parallel()
	old := newFixture(t)
	first := old.start("stubborn")
	old.host.Kill()
	go old.Close()
	f := newFixture(t, PortSpec{Name: "web", Number: old.Number("web"), Started: new(old.server())})
	wantEnded(t, first.PID)
	if got := f.webStatus(); got.GetProcess() != limpetv1.PortStatus_PROCESS_ENDED || int(got.GetNumber()) != old.Number("web") {
		t.Errorf("got %v", got)
	}
	f.greet()
}

func TestStatusSaysWhyAProcessDoesNotListen(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.slowStart = 0
	ctx, cancel := context.WithCancel(t.Context())
	wait := f.BeginStart(ctx, "web", f.server("gate"))
	f.Drain(t.Context()) // as during a load, the instance isn't ready
	testkit.WaitFor(t, "the problem of the start", func() bool {
		return strings.Contains(f.refusal("", limpetv1.PortAnswer_NO_INSTANCE).String(), f.port("web").address())
	})
	cancel()
	_ = wait()
	f.Ready()
	if f.start(); f.webStatus().GetProblem() != "" {
		t.Errorf("a running process has the status %v", f.webStatus())
	}
	if f.crash(); !strings.Contains(f.webStatus().GetProblem(), lastWords) {
		t.Errorf("got the status %v, want the last output", f.webStatus())
	}
}
