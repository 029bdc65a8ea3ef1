package agent

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// machineIDs returns the IDs of the machine, of its latest start, and of the PID namespace. An ID is "" if it can't be
// read.
func machineIDs() (machine, boot, space string) {
	space, _ = os.Readlink("/proc/self/ns/pid")
	return readID("/etc/machine-id"), readID("/proc/sys/kernel/random/boot_id"), space
}

func readID(file string) string {
	raw, _ := os.ReadFile(file)
	return strings.TrimSpace(string(raw))
}

// processStart returns the start time of a process in clock ticks after the boot. The time is 0 if it can't be read.
// The result exists is false if there is no such process.
func processStart(pid int) (ticks uint64, exists bool) {
	if errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) { // use a signal to find out whether the process exists, because /proc may hide the processes of other users
		return 0, false
	}
	raw, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, true
	}
	// In /proc/PID/stat, the second field is the name of the program, in parentheses. The name can contain spaces and
	// parentheses itself, so the fields are counted from the last parenthesis.
	const field = 22 - 3 // index of field 22, the start time, if field 3 has the index 0
	fields := strings.Fields(string(raw[bytes.LastIndexByte(raw, ')')+1:]))
	if len(fields) <= field {
		return 0, true
	}
	const zombie = "Z"
	if fields[0] == zombie {
		return 0, false
	}
	ticks, _ = strconv.ParseUint(fields[field], 10, 64)
	return ticks, true
}

// fileID returns the device and inode of a file, or "" if they can't be read.
func fileID(f *os.File) string {
	info, err := f.Stat()
	if err != nil {
		return ""
	}
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return fmt.Sprintf("%d:%d", s.Dev, s.Ino)
	}
	return ""
}
