package server

import (
	"syscall"
	"time"
)

const (
	// timerSlack is how late a sleep may end. It must stay short, because an idle thread also sleeps briefly before it takes
	// work from a busy one.
	timerSlack       = 500 * time.Microsecond
	systemTimerSlack = 50 * time.Microsecond
)

// raiseTimerSlack lets Linux end the short sleeps of all present and future threads a little later. It keeps a slack that
// differs from the system's default, such as TimerSlackNSec of systemd. It does nothing in a build with cgo.
//
// Whenever a message wakes a Go process, the runtime's monitor thread polls every 20 µs until the process is idle again.
// In a virtual machine, these polls take a quarter of the processor time of an idle node. Messages and disk writes still
// wake their threads at once.
func raiseTimerSlack() {
	current, _, errno := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_GET_TIMERSLACK, 0, 0)
	if errno == 0 && time.Duration(current) == systemTimerSlack {
		// A failure only costs some processor time.
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
	}
}
