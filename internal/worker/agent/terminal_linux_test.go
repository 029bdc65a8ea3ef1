package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// eventTimeout limits the wait for events that normally happen at once.
const eventTimeout = testkit.Patience

// prompt is the prompt of the shell in these tests.
const prompt = "ready> "

// adoptOrphansVariable is an environment variable that makes the test binary the parent of processes whose own parents have
// ended. The first process of a container also becomes their parent.
const adoptOrphansVariable = "LIMPET_AGENT_TEST_ADOPT"

var _ = func() error {
	if os.Getenv(adoptOrphansVariable) == "" {
		return nil
	}
	return unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
}()

// screen is a terminal in which an agent runs. The test types and reads the output there.
type screen struct {
	t       *testing.T
	userEnd *os.File
	cmd     *exec.Cmd
	text    string // what the screen has shown after the last text that the test expected
}

// openScreen starts an agent as the session leader of a new terminal, like a login shell. The log of the agent does not
// appear on the screen.
func openScreen(t *testing.T, restart Restart, script string) *screen {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return openShell(t, restart, script, self)
}

// openShell starts a command in a new terminal. Its environment makes the test binary run as an agent.
func openShell(t *testing.T, restart Restart, script string, command ...string) *screen {
	t.Helper()
	keys, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(keys.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(keys.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tty.Close() }()
	s := &screen{t: t, userEnd: keys, cmd: exec.CommandContext(t.Context(), command[0], command[1:]...)}
	s.cmd.Env = append(os.Environ(), testActionVariable+"=agent "+nodetest.StartOnPort(t).Addr+" "+t.TempDir()+" "+script, "RESTART="+string(restart), "PS1="+prompt)
	s.cmd.Stdin, s.cmd.Stdout = tty, tty
	if len(command) > 1 {
		s.cmd.Stderr = tty // shells print their prompt to standard error
	}
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = s.cmd.Process.Kill()
		_ = s.cmd.Wait()
		_ = keys.Close()
	})
	return s
}

// expect waits until the screen shows the text. It searches only the output after the previously expected text.
func (s *screen) expect(text string) {
	s.t.Helper()
	giveUp := time.AfterFunc(eventTimeout, func() { _ = s.cmd.Process.Kill() }) // killing the process closes the terminal, which ends the read below
	defer giveUp.Stop()
	buf := make([]byte, 1024)
	for {
		if _, rest, ok := strings.Cut(s.text, text); ok {
			s.text = rest
			return
		}
		n, err := s.userEnd.Read(buf)
		s.text += string(buf[:n])
		if err != nil {
			s.t.Fatalf("the screen does not show %q: %q, %v", text, s.text, err)
		}
	}
}

func (s *screen) enter(keys string) {
	s.t.Helper()
	if _, err := s.userEnd.WriteString(keys); err != nil {
		s.t.Fatal(err)
	}
}

func (s *screen) expectExit(code int) {
	s.t.Helper()
	giveUp := time.AfterFunc(eventTimeout, func() { _ = s.cmd.Process.Kill() })
	defer giveUp.Stop()
	_ = s.cmd.Wait()
	if got := s.cmd.ProcessState.ExitCode(); got != code {
		s.t.Errorf("the agent exited with %d, want %d", got, code)
	}
}

// The kernel suspends a program that reads from the terminal in the background. The agent must then move the program to
// the foreground.
func TestAProgramReadsTheTerminal(t *testing.T) {
	s := openScreen(t, RestartOnFailure, `echo first; read a; echo "got $a"; read a; echo "got $a"`)
	s.expect("first")
	s.enter("one\n")
	s.expect("got one")
	s.enter("two\n")
	s.expect("got two")
	s.expectExit(0)
}

// The agent takes the terminal back when the program ends, so each start must get it again. The program must not
// inherit the signals that the agent ignores.
func TestTheNextStartReadsTheTerminalToo(t *testing.T) {
	s := openScreen(t, RestartAlways, `ignored=$(sed -n 's/^SigIgn:.//p' /proc/self/status); echo "of the terminal: $((0x$ignored & 0x380000))"; echo "name?"; read a; echo "got $a"; test "$a" != last || kill -HUP $PPID; test "$a" != last || sleep 60`)
	for _, name := range []string{"one", "two", "last"} {
		s.expect("of the terminal: 0") // the program ignores neither SIGTSTP nor SIGTTIN nor SIGTTOU
		s.expect("name?")
		s.enter(name + "\n")
		s.expect("got " + name)
	}
	s.expectExit(128 + int(syscall.SIGHUP))
}

// If the program was killed, the agent must restore the settings of the terminal. If the program ended by itself, its
// settings must stay.
func TestTerminalSettingsAfterExit(t *testing.T) {
	for end, want := range map[string]string{"kill -9 $$": "modes: echo", "exit 1": "modes: -echo"} {
		t.Run(end, func(t *testing.T) {
			s := openScreen(t, RestartOnFailure, "mkdir "+filepath.Join(t.TempDir(), "first")+` 2>/dev/null && read a && stty -echo && `+end+`; echo "modes: $(stty -a | tr ' ;' '\n\n' | grep -x -- '-*echo')"`)
			s.enter("one\n")
			s.expect(want)
			s.expectExit(0)
		})
	}
}

func TestCtrlCReachesForegroundProcess(t *testing.T) {
	const ctrlC = "\x03"
	t.Run("the program", func(t *testing.T) {
		s := openScreen(t, RestartAlways, `echo "name?"; read a; echo "got $a"; read a`)
		s.expect("name?")
		s.enter("one\n")
		s.expect("got one")
		s.enter(ctrlC)
		s.expectExit(128 + int(syscall.SIGINT))
	})
	t.Run("the agent, after a program that had it", func(t *testing.T) {
		s := openScreen(t, RestartAlways, "mkdir "+filepath.Join(t.TempDir(), "first")+` 2>/dev/null && read a && exit 1; trap 'echo interrupted; exit 7' INT; echo up; while :; do sleep 0.01; done`)
		s.enter("one\n")
		s.expect("up")
		s.enter(ctrlC)
		s.expect("interrupted")
		s.expectExit(7)
	})
	t.Run("the agent", func(t *testing.T) { // the agent itself must drain, and forward the signal
		s := openScreen(t, RestartAlways, `trap 'echo interrupted; exit 7' INT; echo up; while :; do sleep 0.01; done`)
		s.expect("up")
		s.enter(ctrlC)
		s.expect("interrupted")
		s.expectExit(7)
	})
}

// A program that the terminal has suspended must receive SIGTERM, and must be able to read from the terminal until it
// ends.
func TestProgramCanReadTerminalDuringStop(t *testing.T) {
	s := openScreen(t, RestartAlways, `trap 'echo "sure?"; read a; exit $a' TERM; echo up; while :; do sleep 0.01; done`)
	s.expect("up")
	if err := s.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	s.expect("sure?")
	s.enter("9\n")
	s.expectExit(9)
}

// The agent must forward signals from terminals and users. If such a signal ends the program, the agent must end too.
func TestSignalsReachTheProgram(t *testing.T) {
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGWINCH, syscall.SIGUSR1} {
		t.Run(sig.String(), func(t *testing.T) {
			s := openScreen(t, RestartAlways, fmt.Sprintf(`trap 'trap - %[1]d; echo heard' %[1]d; echo up; while :; do sleep 0.01; done`, sig))
			s.expect("up")
			for _, want := range []string{"heard", ""} {
				if err := s.cmd.Process.Signal(sig); err != nil {
					t.Fatal(err)
				}
				s.expect(want)
			}
			if sig == syscall.SIGWINCH { // this signal ends no program
				_ = s.cmd.Process.Signal(syscall.SIGTERM)
				s.expectExit(0)
				return
			}
			s.expectExit(128 + int(sig))
		})
	}
}

// As the first process of a container, the agent becomes the parent of processes whose own parents have ended. It must
// remove them when they end, so that they don't stay as zombies.
func TestAgentRemovesEndedOrphans(t *testing.T) {
	t.Setenv(adoptOrphansVariable, "1")
	s := openScreen(t, RestartNever, `p=$(sh -c 'sleep 0.01 >/dev/null & echo $!'); echo "left $p"; while [ -e /proc/$p ]; do sleep 0.01; done; echo gone; exit 5`)
	s.expect("gone")
	s.expectExit(5)
}

func TestAnAgentIsSuspendedWithItsProgram(t *testing.T) {
	const ctrlZ = "\x1a"
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	s := openShell(t, RestartNever, `echo "name?"; read a; echo "got $a"; read a; echo "then $a"`, "bash", "--norc", "--noprofile", "-i")
	s.expect(prompt)
	s.enter(self + " 2>/dev/null\n")
	s.expect("name?\r\n")
	s.enter("one\n")
	s.expect("got one")
	s.enter(ctrlZ)
	s.expect("Stopped")
	s.expect(prompt)
	s.enter("bg\n") // the program still wants to read from the terminal, so it must stay suspended until the user enters fg
	s.expect(prompt)
	s.enter("fg\n")
	s.expect(self)
	s.enter("two\n")
	s.expect("then two")
	s.expect(prompt)
	s.enter("exit 3\n")
	s.expectExit(3)
}
