package timerslack

import (
	"syscall"
	"time"
)

const systemDefault = 50 * time.Microsecond

func replaceDefault(slack time.Duration) {
	current, _, errno := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_GET_TIMERSLACK, 0, 0)
	if errno == 0 && time.Duration(current) == systemDefault {
		// A failure only costs some processor time.
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(slack), 0)
	}
}
