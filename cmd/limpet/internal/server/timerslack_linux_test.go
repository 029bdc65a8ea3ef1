//go:build !cgo

package server

import (
	"syscall"
	"testing"
	"time"
)

func TestOnlyTheDefaultTimerSlackIsRaised(t *testing.T) {
	t.Cleanup(func() { // the other tests of the package share these threads
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(systemTimerSlack), 0)
	})
	for before, want := range map[time.Duration]time.Duration{systemTimerSlack: timerSlack, time.Microsecond: time.Microsecond} {
		if _, _, errno := syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(before), 0); errno != 0 {
			t.Fatal(errno)
		}
		raiseTimerSlack()
		// The runtime stops the test if the results of the threads differ.
		if got, _, _ := syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_GET_TIMERSLACK, 0, 0); time.Duration(got) != want {
			t.Errorf("a slack of %v became %v, want %v", before, time.Duration(got), want)
		}
	}
}
