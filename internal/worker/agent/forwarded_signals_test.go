//go:build unix

package agent

import (
	"context"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// While no program runs, the agent must end on signals that would have ended the program.
func TestSignalsDuringRestartPause(t *testing.T) {
	for name, c := range map[string]struct {
		caught, ends os.Signal
		cancelled    bool
		again        bool
		after        time.Duration
	}{
		"nothing comes":         {again: true, after: time.Minute},
		"a signal for programs": {caught: syscall.SIGUSR1, again: true, after: time.Minute},
		"the terminal is gone":  {caught: syscall.SIGHUP},
		"it is told to quit":    {caught: syscall.SIGQUIT},
		"it is told to end":     {ends: syscall.SIGTERM},
		"its time is over":      {cancelled: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				signals, caught, began := make(chan os.Signal, 1), make(chan os.Signal, 1), time.Now()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.caught != nil {
					caught <- c.caught
				}
				if c.ends != nil {
					signals <- c.ends
				}
				if c.cancelled {
					cancel()
				}
				a := &Agent{cfg: Config{Signals: signals}, caughtSignals: caught}
				if again := a.pauseBeforeRestart(ctx, time.Minute); again != c.again || time.Since(began) != c.after {
					t.Errorf("rest returned %v after %v", again, time.Since(began))
				}
			})
		})
	}
}

func TestForwardedSignals(t *testing.T) {
	list := signalsToForward()
	for s, want := range map[os.Signal]bool{
		syscall.SIGHUP: true, syscall.SIGQUIT: true, syscall.SIGUSR1: true, syscall.SIGUSR2: true, syscall.SIGWINCH: true, syscall.SIGALRM: true, syscall.SIGTSTP: true,
		syscall.SIGINT: false, syscall.SIGTERM: false, syscall.SIGKILL: false, syscall.SIGCHLD: false, syscall.SIGSEGV: false, syscall.SIGPIPE: false, syscall.SIGCONT: false,
	} {
		if slices.Contains(list, s) != want {
			t.Errorf("%v is forwarded: %v", s, !want)
		}
	}
}
