package supervisor

import (
	"bytes"
	"os"
	"strconv"
	"syscall"
)

// setChildSubreaper is PR_SET_CHILD_SUBREAPER.
const setChildSubreaper = 36

// ownProgram returns a path that leads to the running build, even after an upgrade has replaced or deleted its file.
func ownProgram() (string, error) { return "/proc/self/exe", nil }

// becomeSupervisor makes this process the parent of all orphans among its descendants, so that none can escape. It returns the
// attributes of the main process. The signal for a parent's death is tied to a thread, and initialization has the main thread.
func becomeSupervisor() *syscall.SysProcAttr {
	_, _, _ = syscall.RawSyscall(syscall.SYS_PRCTL, setChildSubreaper, 1, 0) // if a sandbox refuses it, the group still ends
	_ = os.WriteFile("/proc/self/comm", []byte("port-supervisor"), 0)        // ps would show "exe"
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// descendantsOutside returns the descendants of this process that aren't in the given process group.
func descendantsOutside(group int) (pids []int) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil // this /proc belongs to another namespace, so its IDs name other processes here
	}
	type process struct{ pid, group int }
	children := map[int][]process{}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat") // empty if the process has disappeared
		// After the name in parentheses follow the state, the parent and the group.
		if fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:]); len(fields) > 2 {
			parent, _ := strconv.Atoi(string(fields[1]))
			itsGroup, _ := strconv.Atoi(string(fields[2]))
			children[parent] = append(children[parent], process{pid, itsGroup})
		}
	}
	for queue := []int{os.Getpid()}; len(queue) > 0; queue = queue[1:] {
		for _, child := range children[queue[0]] {
			queue = append(queue, child.pid)
			if child.group != group {
				pids = append(pids, child.pid)
			}
		}
		delete(children, queue[0])
	}
	return pids
}
