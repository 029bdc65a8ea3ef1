// Package memlimit finds out how much memory the process can use, and measures how much it uses.
//
// The Go runtime does not read the limits of control groups. Without a memory limit, it lets the
// heap double until the kernel kills the process.
package memlimit

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/host/cgroup"
)

// Limit is the number of bytes of memory that the process can use.
type Limit struct {
	// Bytes is 0 if the limit is unknown.
	Bytes uint64
	// Source is the name of the file or setting that contains the limit.
	Source string
}

// Values of [Limit.Source] for limits that do not come from a control group.
const (
	memoryInfoFile = "proc/meminfo"
	goLimit        = "GOMEMLIMIT"
	limitSetting   = "setting memory-limit"
)

// headroomDivisor is a divisor: Go's memory limit leaves 1/headroomDivisor of the memory free. The kernel needs memory
// for network buffers and for pages of files, which count towards the limit of a control group too.
const headroomDivisor = 10

// Apply finds the limit of this process, and sets Go's soft memory limit to 90% of it, so that the
// garbage collector runs more often before the limit is reached. A lower GOMEMLIMIT stays. The
// parameter configured is the limit that the operator has set, in bytes; 0 means none.
//
// The error contains the limits that could not be read. The returned limit is valid even if the
// error is not nil.
func Apply(configured uint64) (Limit, error) {
	fromGo := runtimeLimit()
	smallest, err := smallestLimit(os.DirFS("/"), fromGo, configured)
	if soft := smallest.Bytes - smallest.Bytes/headroomDivisor; soft > 0 && smallest.Source != goLimit && (fromGo == 0 || soft < fromGo) {
		debug.SetMemoryLimit(int64(min(soft, math.MaxInt64)))
	}
	return smallest, err
}

// Process returns the limit of this process. It is the smallest of the machine's memory, the limits
// of the control groups, and Go's soft memory limit.
func Process() Limit {
	smallest, _ := smallestLimit(os.DirFS("/"), runtimeLimit(), 0)
	return smallest
}

// runtimeLimit returns Go's soft memory limit, or 0 if there is none.
func runtimeLimit() uint64 {
	if n := debug.SetMemoryLimit(-1); n > 0 && n != math.MaxInt64 {
		return uint64(n)
	}
	return 0
}

// smallestLimit returns the smallest limit that applies to the process. The parameters fromGo and configured are limits
// in bytes, or 0. The limits of the machine and of the control groups are read from root, the root directory.
func smallestLimit(root fs.FS, fromGo, configured uint64) (Limit, error) {
	limits := []Limit{{fromGo, goLimit}, {configured, limitSetting}}
	machine, err := machineMemory(root)
	limits = append(limits, machine)
	groups, unreadable := groupLimits(root)
	limits = slices.DeleteFunc(append(limits, groups...), func(l Limit) bool { return l.Bytes == 0 })
	if len(limits) == 0 {
		return Limit{}, errors.Join(err, unreadable)
	}
	return slices.MinFunc(limits, func(a, b Limit) int { return cmp.Compare(a.Bytes, b.Bytes) }), errors.Join(err, unreadable)
}

// machineMemory reads the size of the machine's memory from a line such as "MemTotal: 16303428 kB" in /proc/meminfo. It
// returns no limit on systems without this file.
func machineMemory(root fs.FS) (Limit, error) {
	text, err := fs.ReadFile(root, memoryInfoFile)
	if errors.Is(err, fs.ErrNotExist) {
		return Limit{}, nil
	}
	if err != nil {
		return Limit{}, err
	}
	for line := range strings.Lines(string(text)) {
		value, ok := strings.CutPrefix(line, "MemTotal:")
		if !ok {
			continue
		}
		kb, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 54)
		if err != nil {
			return Limit{}, fmt.Errorf("/%s: %w", memoryInfoFile, err)
		}
		return Limit{kb << 10, "memory of the machine"}, nil
	}
	return Limit{}, fmt.Errorf("/%s has no line MemTotal", memoryInfoFile)
}

// groupLimits returns the memory limits of the control groups of this process, and of their visible parents. If a
// machine uses version 1 and version 2 of control groups, the limits of both apply.
func groupLimits(root fs.FS) (limits []Limit, err error) {
	groups, err := cgroup.Find(root, "memory")
	for _, g := range groups {
		// memory.stat contains the smallest limit of all parents, including those that are not
		// visible in a container.
		files := []string{"memory.limit_in_bytes", "memory.stat"}
		if g.V2 {
			// If a group uses more than memory.high, the kernel slows its processes down so much
			// that they hardly work.
			files = []string{"memory.max", "memory.high"}
		}
		for _, name := range files {
			l, readErr := readLimit(root, path.Join(g.Dir, name))
			limits, err = append(limits, l), errors.Join(err, readErr)
		}
	}
	return limits, err
}

// unlimited is the smallest value that means "no limit" in version 1 of control groups: the largest int64, rounded down
// to a page of up to 64 KiB.
const unlimited = math.MaxInt64 - 64<<10

// readLimit reads a file that contains a number of bytes. If it contains "max" or doesn't exist,
// there is no limit. The top group of a tree doesn't have these files.
func readLimit(root fs.FS, file string) (Limit, error) {
	text, err := fs.ReadFile(root, file)
	if err != nil {
		return Limit{}, ignoreMissing(err)
	}
	value := strings.TrimSpace(string(text))
	if path.Base(file) == "memory.stat" {
		_, after, _ := strings.Cut("\n"+value, "\nhierarchical_memory_limit ")
		if value, _, _ = strings.Cut(after, "\n"); value == "" {
			return Limit{}, nil
		}
	}
	if value == "max" {
		return Limit{}, nil
	}
	n, err := strconv.ParseUint(value, 10, 64)
	if err != nil {
		return Limit{}, fmt.Errorf("/%s: %w", file, err)
	}
	if n >= unlimited {
		return Limit{}, nil
	}
	return Limit{n, "/" + file}, nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// sampleEvery is the time for which a sample of the runtime's metrics is reused.
const sampleEvery = 100 * time.Millisecond

// sample contains metrics of the runtime.
type sample struct {
	cycles uint64 // number of garbage collections so far
	live   uint64 // bytes of the heap that were in use at the last collection
	other  uint64 // bytes of stacks and of the runtime itself
}

// Meter estimates how much memory the process needs.
//
// The size of the heap is not a good estimate, because most of it can be garbage. So the meter
// takes the memory that was in use at the last garbage collection, and adds the growth of the
// caller's data since then. A Meter is safe for use by multiple goroutines.
type Meter struct {
	read func() sample

	mu               sync.Mutex
	at               time.Time // time of the last sample
	last             sample
	dataAtCollection int // size of the caller's data at the last collection
}

// NewMeter returns a meter for this process.
func NewMeter() *Meter { return &Meter{read: readRuntime} }

// Used returns the number of bytes that the process needs. The parameter data is the present size
// of the caller's data in memory, in bytes.
func (m *Meter) Used(data int) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); m.at.IsZero() || now.Sub(m.at) >= sampleEvery {
		s := m.read()
		if m.at.IsZero() || s.cycles != m.last.cycles {
			m.dataAtCollection = data
		}
		m.at, m.last = now, s
	}
	used := int64(m.last.live+m.last.other) + int64(data-m.dataAtCollection)
	return uint64(max(0, used))
}

func readRuntime() sample {
	s := []metrics.Sample{
		{Name: "/gc/cycles/total:gc-cycles"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/total:bytes"},
		// The following amounts are subtracted from the total, because they belong to the heap or
		// were returned to the system.
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(s)
	value := func(i int) uint64 {
		if s[i].Value.Kind() != metrics.KindUint64 {
			return 0
		}
		return s[i].Value.Uint64()
	}
	out := sample{cycles: value(0), live: value(1), other: value(2)}
	for i := 3; i < len(s); i++ {
		out.other -= min(out.other, value(i))
	}
	return out
}
