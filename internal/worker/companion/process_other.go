//go:build !linux

package companion

// watchProcess returns a function that reports whether any process has ended, once its parent has noticed that.
func watchProcess(pid int) (hasEnded func() bool) { return func() bool { return isGone(pid) } }
