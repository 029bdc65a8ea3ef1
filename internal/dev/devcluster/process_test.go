package devcluster

import (
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestStopSignal(t *testing.T) {
	for _, c := range []struct {
		name    string
		command []string
		signals []syscall.Signal
		want    syscall.Signal
	}{
		{"SIGTERM", []string{"sleep", "60"}, []syscall.Signal{thawSignal, syscall.SIGTERM}, syscall.SIGTERM},
		{"SIGKILL", []string{"sleep", "60"}, []syscall.Signal{syscall.SIGKILL}, syscall.SIGKILL},
		{"exit without a signal", []string{"true"}, nil, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, err := Command{Name: c.name, Args: c.command, Log: filepath.Join(t.TempDir(), "log")}.Start()
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(p.Kill)
			for _, s := range c.signals {
				p.Signal(s)
			}
			<-p.Done()
			if got := p.StopSignal(); got != c.want || p.Running() {
				t.Errorf("got signal %v and running %v, want %v and false", got, p.Running(), c.want)
			}
		})
	}
}

func TestStopKillsAProcessThatIgnoresTheSignal(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	p, err := Command{Name: "stubborn", Args: []string{"sh", "-c", `trap "" TERM; echo ready; while :; do sleep 1; done`}, Log: log}.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	testkit.WaitFor(t, "the trap", func() bool { return readValue(log) == "ready" })
	if err := p.Stop(syscall.SIGTERM, 10*time.Millisecond); err == nil || p.Running() {
		t.Errorf("got error %v and running %v, want an error and false", err, p.Running())
	}
}
