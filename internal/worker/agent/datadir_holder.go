package agent

import (
	"fmt"
	"os"
	"path/filepath"
)

// holder identifies the process that uses a data directory. No other process has the same values, so they identify the
// original process even in a copy of the directory.
type holder struct {
	// Machine is the ID of the machine, Boot the ID of its latest start, and Space the PID namespace. Start is the
	// start time of the process, in clock ticks after the boot.
	Machine string `json:"machine,omitempty"`
	Boot    string `json:"boot,omitempty"`
	Space   string `json:"pid_namespace,omitempty"`
	PID     int    `json:"pid,omitempty"`
	Start   uint64 `json:"start,omitempty"`
	// Lock contains the device and inode of the lock file. A copy of the directory has a different lock file.
	Lock string `json:"lock,omitempty"`
	// Host, Dir and Endpoint appear only in error messages. Two processes conflict only if Identity is the same.
	Identity string `json:"identity,omitempty"`
	Host     string `json:"host,omitempty"`
	Dir      string `json:"dir,omitempty"`
	Endpoint string `json:"endpoint,omitempty"`
}

// processState tells whether an earlier process still runs, as far as this machine can prove that.
type processState int

const (
	stateUnknown processState = iota
	stateRunning
	stateEnded
)

// currentHolder returns the values that identify this process as the user of the data directory dir. The parameter lock
// is the lock file, which the process has already locked.
func currentHolder(lock *os.File, dir, identity string) holder {
	h := holder{PID: os.Getpid(), Lock: fileID(lock), Identity: identity, Dir: dir}
	h.Machine, h.Boot, h.Space = machineIDs()
	h.Start, _ = processStart(h.PID)
	h.Host, _ = os.Hostname()
	if abs, err := filepath.Abs(dir); err == nil {
		h.Dir = abs
	}
	return h
}

// processState reports whether the process h still runs. The parameter now describes the current process, which has
// locked its own data directory. The function start returns the start time of a process in the current PID namespace.
// The time is 0 if it can't be read, and exists is false if there is no such process.
//
// The result is stateUnknown if the machine has been restarted since h started, or if h ran on another machine. A
// restart of the same machine would prove that the process has ended, but cloned machines can have the same ID.
func (h holder) processState(now holder, start func(pid int) (ticks uint64, exists bool)) processState {
	if h.PID == 0 || h.Boot == "" || h.Boot != now.Boot || h.Machine != now.Machine {
		return stateUnknown
	}
	if h.Lock != "" && h.Lock == now.Lock {
		return stateEnded // the process h must have ended, because otherwise it would still have this lock
	}
	if h.Space == "" || h.Space != now.Space {
		return stateUnknown // in another PID namespace, this PID belongs to another process
	}
	ticks, exists := start(h.PID)
	switch {
	case !exists:
		return stateEnded
	case ticks == 0 || h.Start == 0:
		return stateUnknown
	case ticks != h.Start:
		return stateEnded // the PID now belongs to a later process
	}
	return stateRunning
}

// String describes the process for error messages.
func (h holder) String() string {
	if h.PID == 0 { // a stored record can lack the process
		return "an unknown process"
	}
	text := fmt.Sprintf("process %d on %s with the data directory %q", h.PID, h.Host, h.Dir)
	if h.Endpoint != "" {
		text += " and the endpoint " + h.Endpoint
	}
	return text
}
