package supervisor

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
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
	all, _ := descendants(os.Getpid()) // without them, the group still ends
	for _, d := range all {
		if d.group != group {
			pids = append(pids, d.pid)
		}
	}
	return pids
}

type descendant struct{ pid, group int }

func descendants(ancestor int) (found []descendant, _ error) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil, fmt.Errorf("%w: /proc is missing, or belongs to another namespace", errors.ErrUnsupported)
	}
	children := map[int][]descendant{}
	entries, err := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat") // empty if the process has disappeared
		// After the name in parentheses follow the state, the parent and the group.
		if fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:]); len(fields) > 2 {
			parent, _ := strconv.Atoi(string(fields[1]))
			group, _ := strconv.Atoi(string(fields[2]))
			children[parent] = append(children[parent], descendant{pid, group})
		}
	}
	for queue := []int{ancestor}; len(queue) > 0; queue = queue[1:] {
		for _, child := range children[queue[0]] {
			queue, found = append(queue, child.pid), append(found, child)
		}
		delete(children, queue[0])
	}
	return found, err
}

// ForeignSockets returns the sockets that no process of the command has open. The kernel hides the descriptors of a process that
// runs as another user or with more capabilities, so all sockets of such a process's user count as the command's.
func (p *Process) ForeignSockets(sockets []Socket) ([]Socket, error) {
	family, err := descendants(p.supervisor.Pid)
	foreign := slices.Clone(sockets)
	for _, d := range family {
		dir := "/proc/" + strconv.Itoa(d.pid)
		files, err := openFiles(dir)
		isHidden := errors.Is(err, os.ErrPermission)
		foreign = slices.DeleteFunc(foreign, func(s Socket) bool {
			return files[fmt.Sprintf("socket:[%d]", s.Inode)] || isHidden && runsAs(dir, s.User)
		})
		if len(foreign) == 0 {
			break
		}
	}
	return foreign, err
}

// openFiles returns the targets of the descriptors of the process whose directory in /proc is dir.
func openFiles(dir string) (map[string]bool, error) {
	entries, err := os.ReadDir(dir + "/fd")
	files := map[string]bool{}
	for _, entry := range entries {
		target, err := os.Readlink(dir + "/fd/" + entry.Name())
		if errors.Is(err, os.ErrPermission) {
			return nil, err
		}
		files[target] = true
	}
	return files, err
}

// runsAs reports whether the process in dir has the effective user ID. It is false for a process that is exiting: the kernel hides
// its descriptors too, and its number is just becoming free for other servers.
func runsAs(dir string, user uint32) bool {
	status, _ := os.ReadFile(dir + "/status")
	_, ids, _ := strings.Cut(string(status), "\nUid:")
	var actual, effective uint32
	_, err := fmt.Sscan(ids, &actual, &effective)
	return err == nil && effective == user && strings.Contains(ids, "\nVmSize:")
}
