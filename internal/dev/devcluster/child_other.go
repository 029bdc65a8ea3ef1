//go:build unix && !linux

package devcluster

import "syscall"

// childAttributes gives a child its own process group, so that Ctrl-C only reaches the parent.
func childAttributes(bool) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
