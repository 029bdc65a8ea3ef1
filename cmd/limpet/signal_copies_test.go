package main

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestForwardedCopiesOfASignalAreIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := make(chan os.Signal, 2)
		out := withoutCopies(t.Context(), in)
		for i, step := range []struct {
			pause time.Duration
			want  int
		}{{0, 1}, {0, 1}, {signalCopyTime - 1, 1}, {1, 2}} {
			time.Sleep(step.pause)
			in <- syscall.SIGTERM
			synctest.Wait()
			if len(out) != step.want {
				t.Errorf("after signal %d, %d have passed, want %d", i+1, len(out), step.want)
			}
		}
	})
}
