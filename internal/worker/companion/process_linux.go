package companion

import "golang.org/x/sys/unix"

// watchProcess returns a function that reports whether any process has ended, even if its parent hasn't noticed that yet.
func watchProcess(pid int) (hasEnded func() bool) {
	descriptor, err := unix.PidfdOpen(pid, 0)
	if err != nil { // Linux before 5.3, a sandbox, or a process that is gone
		return func() bool { return isGone(pid) }
	}
	return func() bool {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(descriptor), Events: unix.POLLIN}}, 0)
		return err == nil && ready > 0
	}
}
