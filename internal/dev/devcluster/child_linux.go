package devcluster

import "syscall"

// childAttributes gives a child its own process group, so that Ctrl-C only reaches the parent. If bound is true, the
// child gets SIGTERM when the parent dies.
func childAttributes(bound bool) *syscall.SysProcAttr {
	a := &syscall.SysProcAttr{Setpgid: true}
	if bound {
		a.Pdeathsig = syscall.SIGTERM
	}
	return a
}
