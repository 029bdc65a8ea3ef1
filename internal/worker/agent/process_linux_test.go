package agent

import (
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// When the program ends, the agent must kill the child processes that remain. Otherwise, they would run at the same
// time as the next start of the program.
func TestRemainingProcessesAreKilled(t *testing.T) {
	cfg, out := testConfig(t, "exit 0")
	cfg.Command, cfg.Restart = []string{"sh", "-c", "sleep 1000 >/dev/null 2>&1 & echo $!"}, RestartNever
	if code, err := Run(t.Context(), cfg); err != nil || code != 0 {
		t.Fatalf("got %d, %v; want exit code 0", code, err)
	}
	left, err := strconv.Atoi(strings.TrimSpace(out.String()))
	if err != nil {
		t.Fatal(err)
	}
	for began := time.Now(); time.Since(began) < eventTimeout; time.Sleep(time.Millisecond) {
		if _, exists := processStart(left); !exists {
			return
		}
	}
	t.Errorf("process %d is still running", left)
}

func TestASecondSignalEndsTheProgramAtOnce(t *testing.T) {
	cfg, out := testConfig(t, "deaf")
	p, err := startProcess(&cfg, os.Environ(), false)
	if err != nil {
		t.Fatal(err)
	}
	<-out.hasText // the program now ignores SIGTERM
	hurry := make(chan os.Signal, 1)
	hurry <- syscall.SIGTERM
	go p.stop(syscall.SIGTERM, time.Hour, hurry)
	select {
	case <-p.ended:
	case <-time.After(eventTimeout):
		t.Error("the program is still running")
		_ = p.signal(syscall.SIGKILL)
		<-p.ended
	}
}

func TestSuspendedProgramReceivesSIGTERM(t *testing.T) {
	cfg, out := testConfig(t, "plain")
	p, err := startProcess(&cfg, os.Environ(), false)
	if err != nil {
		t.Fatal(err)
	}
	<-out.hasText
	if err := p.signal(syscall.SIGSTOP); err != nil {
		t.Error(err)
	}
	if by := <-p.suspended; by != syscall.SIGSTOP {
		t.Errorf("the program was suspended by %v, want SIGSTOP", by)
	}
	if p.stop(syscall.SIGTERM, eventTimeout, nil); p.exitCode != signalExitBase+int(syscall.SIGTERM) {
		t.Errorf("the program %s, want that it ended by SIGTERM", p.exitText)
	}
}
