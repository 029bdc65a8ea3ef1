package workerport

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// takeNumber plays another key's server, which listens at the number of the port web.
func (f *fixture) takeNumber(network, host string, reusesPort bool) net.Listener {
	f.t.Helper()
	listener, err := listenAt(network, net.JoinHostPort(host, strconv.Itoa(f.Number("web"))), reusesPort)
	must(f.t, err)
	f.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			_ = c.Close()
		}
	}()
	return listener
}

// giveNumberBack closes a listener, and waits until it is gone. The child of another test has a copy between its fork and its exec.
func (f *fixture) giveNumberBack(listener net.Listener) {
	f.t.Helper()
	before, err := findListeners(f.Number("web"))
	must(f.t, errors.Join(err, listener.Close()))
	testkit.WaitFor(f.t, "the end of the listener", func() bool {
		after, err := findListeners(f.Number("web"))
		return err == nil && len(after) < len(before)
	})
}

func (f *fixture) wantForeignListener() {
	f.t.Helper()
	wantText(f.t, f.refusal("web", limpetv1.PortAnswer_FAILED).GetError(), "another server")
}

func TestAnotherServerTakesTheNumberDuringAStart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.listenPatience = 0
	wait := f.BeginStart(t.Context(), "web", f.server("gate"))
	f.awaitGate()
	other := f.takeNumber("tcp4", "127.0.0.1", false)
	if err := wait(); !errors.Is(err, errForeignListener) {
		t.Fatalf("got error %v, want %v", err, errForeignListener)
	}
	f.wantForeignListener()
	f.giveNumberBack(other)
	f.touch("open")
	f.greet()
}

func TestAnotherServerTakesTheNumberDuringAReload(t *testing.T) {
	t.Parallel()
	for _, other := range [][2]string{{"tcp4", "127.0.0.1"}, {"tcp4", "0.0.0.0"}, {"tcp", "::"}} {
		f := newFixture(t)
		f.host.timing.listenPatience = 0
		first := f.start("reloading", "zombie")
		f.reload()
		listener := f.takeNumber(other[0], other[1], false)
		f.wantForeignListener()
		f.giveNumberBack(listener)
		f.host.timing.listenPatience = f.host.timing.restartPatience
		f.touch("open")
		if hello, _ := f.greet(); hello.PID != first.PID {
			t.Errorf("%s: got process %d, want %d", other, hello.PID, first.PID)
		}
	}
}

func TestAnotherServerSharesTheNumber(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.listenPatience = 0
	f.start("reuse")
	other := f.takeNumber("tcp4", "127.0.0.1", true)
	for range 20 { // the kernel would give about half of them to each server
		f.wantForeignListener()
	}
	f.giveNumberBack(other)
	f.greet()
}

func TestOwnListenersAreAccepted(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.host.timing.stopGrace = 0
	f.start("at=::")
	f.start("hidden")
	for _, script := range []string{`"$0" server; exit`, `(setsid "$0" server &); sleep 100`, `"$0" server reuse & "$0" server reuse; exit`} {
		must(t, f.Start(t.Context(), "web", Command{Args: []string{"sh", "-c", script, testProgram()}}))
		f.greet()
	}
	f.takeNumber("tcp4", "127.0.0.2", false) // these two can't get a connection to 127.0.0.1
	f.takeNumber("tcp6", "::", false)
	f.greet()
}

// runOutside is like launchOutside, and waits for a listener.
func (f *fixture) runOutside(number int, script string) {
	f.t.Helper()
	f.launchOutside(number, script)
	awaitListener(f.t, number)
}

// launchOutside starts a line of shell under no supervisor, as a daemon does. $0 is the test's program, and $N is the number.
func (f *fixture) launchOutside(number int, script string) {
	f.t.Helper()
	must(f.t, os.WriteFile(filepath.Join(f.dir, "number"), fmt.Append(nil, number), 0o600))
	cmd := exec.Command("sh", "-c", strings.ReplaceAll(script, "$N", strconv.Itoa(number)), testProgram())
	cmd.Dir, cmd.SysProcAttr = f.dir, &syscall.SysProcAttr{Setsid: true}
	must(f.t, cmd.Start())
	f.t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
}

func awaitListener(t *testing.T, number int) {
	t.Helper()
	testkit.WaitFor(t, "a listener", func() bool {
		listeners, err := findListeners(number)
		return err == nil && len(listeners) > 0
	})
}

// beginClient starts a process that never listens itself, as `docker run` does.
func (f *fixture) beginClient() (wait func() error) {
	f.host.timing.listenPatience = 0
	wait = f.BeginStart(f.t.Context(), "web", f.server("gate"))
	f.awaitGate()
	return wait
}

func TestListenerOfADaemonIsAccepted(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"a proxy":                  `exec "$0" server number=$N`,
		"a container with PORT":    `PORT=$N exec "$0" server`,
		"the child of a wrapper":   `"$0" server stray; : --port=$N`,
		"Docker without its proxy": `ln -s "$0" dockerd; exec ./dockerd server stray`,
		"rootless Docker":          `ln -s "$0" rootlesskit; exec ./rootlesskit server stray`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			wait := f.beginClient()
			f.runOutside(f.Number("web"), script)
			must(t, wait())
			f.greet()
		})
	}
}

func TestServersOfOtherKeysAreNoDaemons(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"without start":            `PORT=1$N exec "$0" server stray a$N`,
		"daemonised without start": `("$0" server stray &); exit`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			wait := f.beginClient()
			f.runOutside(f.Number("web"), script)
			wantError(t, wait(), "another server")
		})
	}
	for name, script := range map[string]string{
		"of another worker":            `exec "$0" server number=$1`,
		"daemonised by another worker": `(PORT=$1 setsid "$0" server &); sleep 100`,
	} {
		t.Run(name, func(t *testing.T) { // these even know the number, as the second server of the same instance can
			t.Parallel()
			f := newFixture(t)
			wait := f.beginClient()
			args := []string{"sh", "-c", script, testProgram(), strconv.Itoa(f.Number("web"))}
			must(t, newFixture(t).Start(t.Context(), "web", Command{Args: args, NoWait: true}))
			wantError(t, wait(), "another server")
		})
	}
}

// The shell plays another key's worker. It is older than the port's process, so it has the number by chance.
func TestNumberOfAnOlderProcessIsNoOrder(t *testing.T) {
	t.Parallel()
	// The kernel counts the time of a start in hundredths of a second.
	const worker = `sleep 0.02; touch ready; until [ -e go ]; do sleep 0.01; done; "$0" server stray; exit`
	for name, script := range map[string]string{
		"in its arguments":   worker + " # --max-keys=$N",
		"in its environment": `METRICS_PORT=$N exec sh -c '` + worker + `' "$0"`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.launchOutside(f.Number("web"), script)
			testkit.WaitFor(t, "the other worker", func() bool {
				_, err := os.Stat(filepath.Join(f.dir, "ready"))
				return err == nil
			})
			wait := f.beginClient()
			f.touch("go")
			wantError(t, wait(), "another server")
		})
	}
}

func TestWorkerWithoutRootBesideAWorkerOfRoot(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can run the two workers as different users")
	}
	for name, script := range map[string]string{"a daemon": `exec "$0" server number=$N`, "a key": `exec "$0" server stray`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, dir := newFixture(t), t.TempDir()
			must(t, errors.Join(os.Chmod(dir, 0o777), os.Chmod(filepath.Dir(dir), 0o755)))
			var output strings.Builder
			host := exec.CommandContext(t.Context(), "/proc/self/exe", "host", "sh", "-c", "echo $PORT >new; mv new port; exec sleep 100")
			host.Dir, host.Stderr, host.SysProcAttr = dir, &output, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
			must(t, host.Start())
			var number int
			testkit.WaitFor(t, "the number", func() bool {
				text, _ := os.ReadFile(filepath.Join(dir, "port"))
				_, err := fmt.Sscan(string(text), &number)
				return err == nil
			})
			f.runOutside(number, script)
			if err := host.Wait(); name == "a key" {
				wantText(t, output.String(), "another server, of the user 0")
			} else if err != nil {
				t.Errorf("%v: %s", err, &output)
			}
		})
	}
}

// BenchmarkConnect measures a connection to a port's process, with and without the check of the listener.
func BenchmarkConnect(b *testing.B) {
	inst, err := NewHost(slog.Default()).Open(Spec{Ports: []PortSpec{{Name: "web"}}})
	check(err)
	defer inst.Close()
	check(inst.Start(b.Context(), "web", Command{Args: []string{testProgram(), "server"}}))
	p := inst.port("web")
	for _, isChecked := range []bool{false, true} {
		b.Run(fmt.Sprint("checked=", isChecked), func(b *testing.B) {
			for b.Loop() {
				var c *net.TCPConn
				if isChecked {
					c, err = p.process.dial(b.Context(), p.running)
				} else {
					c, err = p.dial(b.Context())
				}
				check(err)
				_, _ = io.ReadFull(c, make([]byte, 1))
				check(errors.Join(c.SetLinger(0), c.Close()))
			}
		})
	}
}
