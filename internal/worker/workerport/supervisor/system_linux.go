package supervisor

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unicode"
)

const (
	// setChildSubreaper is PR_SET_CHILD_SUBREAPER.
	setChildSubreaper = 36
	// supervisorName is the name of a supervisor's process, by which the workers of a machine recognize each other's servers.
	supervisorName = "port-supervisor"
)

// ownProgram returns a path that leads to the running build, even after an upgrade has replaced or deleted its file.
func ownProgram() (string, error) { return "/proc/self/exe", nil }

// becomeSupervisor makes this process the parent of all orphans among its descendants, so that none can escape. It returns the
// attributes of the main process. The signal for a parent's death is tied to a thread, and initialization has the main thread.
func becomeSupervisor() *syscall.SysProcAttr {
	_, _, _ = syscall.RawSyscall(syscall.SYS_PRCTL, setChildSubreaper, 1, 0) // if a sandbox refuses it, the group still ends
	_ = os.WriteFile("/proc/self/comm", []byte(supervisorName), 0)           // ps would show "exe"
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// descendantsOutside returns the descendants of this process that aren't in the given process group.
func descendantsOutside(group int) (pids []int) {
	all, _ := listProcesses() // without them, the group still ends
	for pid, entry := range all {
		if entry.group != group && slices.Contains(all.lineage(entry.parent), os.Getpid()) {
			pids = append(pids, pid)
		}
	}
	return pids
}

type processEntry struct {
	name          string
	parent, group int
	start         uint64 // in ticks of the kernel's clock
}

// processTable has the visible processes of the machine, by their IDs.
type processTable map[int]processEntry

func listProcesses() (processTable, error) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil, fmt.Errorf("%w: /proc is missing, or belongs to another namespace", errors.ErrUnsupported)
	}
	all := processTable{}
	entries, err := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		// After the name in parentheses follow the state, the parent and the group.
		const startField = 19
		stat := readProc(pid, "stat")
		nameEnd := strings.LastIndexByte(stat, ')')
		if fields := strings.Fields(stat[nameEnd+1:]); nameEnd > 0 && len(fields) > startField {
			_, name, _ := strings.Cut(stat[:nameEnd], "(")
			parent, _ := strconv.Atoi(fields[1])
			group, _ := strconv.Atoi(fields[2])
			start, _ := strconv.ParseUint(fields[startField], 10, 64)
			all[pid] = processEntry{name, parent, group, start}
		}
	}
	return all, err
}

// readProc returns a file about a process. It is empty if the process has disappeared, or the kernel hides the file.
func readProc(pid int, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
	return string(text)
}

// lineage returns a process and its ancestors. IDs that were reused during the listing can form a circle.
func (all processTable) lineage(pid int) (pids []int) {
	for ; pid != 0 && !slices.Contains(pids, pid); pid = all[pid].parent {
		pids = append(pids, pid)
	}
	return pids
}

// ForeignSockets returns the listeners at a number that don't serve the command. A listener serves it if a process of the
// command has it open, or a process that a daemon runs for this number; see [processTable.wasTold].
//
// The kernel hides the descriptors of a process that runs as another user or with more capabilities. Such a process counts as having
// all sockets of its user.
func (p *Process) ForeignSockets(number int, listeners []Socket) ([]Socket, error) {
	all, err := listProcesses()
	foreign := slices.Clone(listeners)
	for pid := range all {
		if len(foreign) > 0 && slices.Contains(all.lineage(pid), p.supervisor.Pid) {
			files, isHidden := openFiles(pid)
			foreign = slices.DeleteFunc(foreign, func(s Socket) bool { return files[s.link()] || isHidden && runsAs(pid, s.User) })
		}
	}
	isSupervisor := func(pid int) bool { return all[pid].name == supervisorName }
	for pid, entry := range all {
		if len(foreign) == 0 || slices.ContainsFunc(all.lineage(pid), isSupervisor) {
			continue
		}
		// Docker's daemons get their orders through a socket, but choose no number of a port themselves.
		isDocker, wasTold := entry.name == "dockerd" || entry.name == "rootlesskit", all.wasTold(pid, number, all[p.supervisor.Pid].start)
		if isDocker || wasTold {
			files, isHidden := openFiles(pid)
			foreign = slices.DeleteFunc(foreign, func(s Socket) bool { return (files[s.link()] || isHidden && wasTold) && runsAs(pid, s.User) })
		}
	}
	return foreign, err
}

func (s Socket) link() string { return fmt.Sprintf("socket:[%d]", s.Inode) }

// wasTold reports whether a process or an ancestor has got the number: as a word in its arguments, as docker-proxy does, or in a variable
// whose name ends with PORT. Only the port's instance knows that number, so this isn't true for another key's server, which takes the
// number because its own seems busy. A process that has started before the command, at since, can have the number only by chance, and
// so can the processes that inherit its variables.
func (all processTable) wasTold(pid, number int, since uint64) (isTold bool) {
	if all[pid].start < since { // most processes end here, without a read
		return false
	}
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	for _, pid := range all.lineage(pid) {
		hasVariable := strings.Contains(readProc(pid, "environ"), fmt.Sprintf("PORT=%d\x00", number))
		if all[pid].start < since {
			return isTold && !hasVariable
		}
		isTold = isTold || hasVariable || slices.Contains(strings.FieldsFunc(readProc(pid, "cmdline"), isSeparator), strconv.Itoa(number))
	}
	return isTold
}

// openFiles returns the targets of the descriptors of a process, unless the kernel hides them.
func openFiles(pid int) (files map[string]bool, isHidden bool) {
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	entries, err := os.ReadDir(dir)
	files = map[string]bool{}
	for _, entry := range entries {
		target, err := os.Readlink(dir + entry.Name())
		if errors.Is(err, os.ErrPermission) {
			return nil, true
		}
		files[target] = true
	}
	return files, errors.Is(err, os.ErrPermission)
}

// runsAs reports whether a process has the effective user ID. It is false for a process that is exiting: the kernel hides
// its descriptors too, and its number is just becoming free for other servers.
func runsAs(pid int, user uint32) bool {
	_, ids, _ := strings.Cut(readProc(pid, "status"), "\nUid:")
	var actual, effective uint32
	_, err := fmt.Sscan(ids, &actual, &effective)
	return err == nil && effective == user && strings.Contains(ids, "\nVmSize:")
}
