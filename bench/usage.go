package bench

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"
)

// processorUsage is the processor time that this client and the nodes had used when it was measured.
type processorUsage struct {
	at            time.Time
	clientSeconds float64 // processor time of this process in seconds
	nodeSeconds   float64 // processor time of all measured processes in seconds
	nodesKnown    bool    // whether nodeSeconds is valid
}

// measureUsage reads the processor time of this process and of the given processes.
func measureUsage(pids []int) processorUsage {
	u := processorUsage{at: time.Now(), clientSeconds: ownCPUSeconds(), nodesKnown: len(pids) > 0}
	for _, pid := range pids {
		s, err := ProcessCPUSeconds(pid)
		if err != nil {
			u.nodesKnown = false
		}
		u.nodeSeconds += s
	}
	return u
}

// ProcessCPUSeconds reads the processor time of a process from /proc, in seconds.
func ProcessCPUSeconds(pid int) (float64, error) {
	raw, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return parseProcStat(raw)
}

// parseProcStat returns the sum of fields 14 and 15 of /proc/PID/stat. It counts the fields after the process name, which
// may contain spaces and parentheses.
func parseProcStat(raw []byte) (float64, error) {
	const (
		ticks       = 100.0 // ticks per second on Linux
		user, sys   = 11, 12
		afterParens = 2
	)
	end := bytes.LastIndexByte(raw, ')')
	if end < 0 || end+afterParens > len(raw) {
		return 0, fmt.Errorf("stat is %q: must hold a name in parentheses", raw)
	}
	fields := strings.Fields(string(raw[end+afterParens:]))
	if len(fields) <= sys {
		return 0, fmt.Errorf("stat is %q: must have 15 fields or more", raw)
	}
	var sum float64
	for _, i := range []int{user, sys} {
		n, err := strconv.ParseUint(fields[i], 10, 64)
		if err != nil {
			return 0, fmt.Errorf("stat is %q: %w", raw, err)
		}
		sum += float64(n)
	}
	return sum / ticks, nil
}

// residentBytes returns the resident memory of each process, or 0 if it is unknown.
func residentBytes(pids []int) []int64 {
	const pages = 1 // index of the resident size in statm
	out := make([]int64, len(pids))
	for i, pid := range pids {
		raw, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "statm"))
		if err != nil {
			continue
		}
		fields := strings.Fields(string(raw))
		if len(fields) <= pages {
			continue
		}
		n, err := strconv.ParseInt(fields[pages], 10, 64)
		if err == nil {
			out[i] = n * int64(os.Getpagesize())
		}
	}
	return out
}

func sum(list []int64) (n int64) {
	for _, v := range list {
		n += v
	}
	return n
}

// Machine describes the machine of a measurement.
type Machine struct {
	CPU    string  `json:"cpu"`
	Cores  int     `json:"cores"`
	Memory int64   `json:"memory_bytes"`
	Kernel string  `json:"kernel"`
	Go     string  `json:"go"`
	Load1  float64 `json:"load1_at_start"` // a high value means that other programs affected the results
}

// ThisMachine describes this machine. Memory, kernel and load are known only on Linux.
func ThisMachine() Machine {
	m := Machine{Cores: runtime.NumCPU(), Go: runtime.Version(), CPU: runtime.GOARCH}
	if raw, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		if name := valueOfLine(string(raw), "model name"); name != "" {
			m.CPU = name
		}
	}
	if raw, err := os.ReadFile("/proc/meminfo"); err == nil {
		const kib = 1024
		if n, err := strconv.ParseInt(strings.TrimSuffix(valueOfLine(string(raw), "MemTotal"), " kB"), 10, 64); err == nil {
			m.Memory = n * kib
		}
	}
	if raw, err := os.ReadFile("/proc/sys/kernel/osrelease"); err == nil {
		m.Kernel = strings.TrimSpace(string(raw))
	}
	if raw, err := os.ReadFile("/proc/loadavg"); err == nil {
		first, _, _ := strings.Cut(string(raw), " ")
		if n, err := strconv.ParseFloat(first, 64); err == nil {
			m.Load1 = n
		}
	}
	return m
}

// valueOfLine returns the value of the line "name : value" in a text, or "" if there is no such line.
func valueOfLine(text, name string) string {
	for line := range strings.Lines(text) {
		key, value, ok := strings.Cut(line, ":")
		if ok && strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
