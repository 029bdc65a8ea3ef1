package memlimit

import (
	"io/fs"
	"math"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

const (
	gib = 1 << 30

	machine = "MemTotal:       16777216 kB\nMemFree:  1 kB\n" // 16 GiB
	mountV2 = "32 23 0:29 / /sys/fs/cgroup rw,relatime shared:9 - cgroup2 cgroup2 rw,nsdelegate\n"
	mountV1 = "33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"
)

// unreadableFiles is a file system with files that the process can't read.
type unreadableFiles struct {
	fstest.MapFS

	denied string // part of the names of these files
}

func (u unreadableFiles) ReadFile(name string) ([]byte, error) {
	if strings.Contains(name, u.denied) {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrPermission}
	}
	return u.MapFS.ReadFile(name)
}

func TestSmallestLimitApplies(t *testing.T) {
	for _, c := range []struct {
		name       string
		files      map[string]string
		denied     string
		goLimit    uint64
		configured uint64
		want       uint64
		source     string
		wantErr    string // part of the error
	}{
		{name: "only the memory of the machine", files: map[string]string{"proc/meminfo": machine}, want: 16 * gib, source: "memory of the machine"},
		{name: "system without these files"},
		{name: "damaged meminfo", files: map[string]string{"proc/meminfo": "MemTotal: many kB\n"}, wantErr: "many"},
		{name: "meminfo without a total", files: map[string]string{"proc/meminfo": "MemFree: 1 kB\n"}, wantErr: "MemTotal"},
		{
			name:  "version 2",
			files: map[string]string{"proc/self/cgroup": "0::/limpet\n", "proc/self/mountinfo": mountV2, "sys/fs/cgroup/limpet/memory.max": "1073741824\n"},
			want:  gib, source: "/sys/fs/cgroup/limpet/memory.max",
		},
		{
			name: "version 2, no limit",
			files: map[string]string{
				"proc/meminfo": machine, "proc/self/cgroup": "0::/limpet\n", "proc/self/mountinfo": mountV2,
				"sys/fs/cgroup/limpet/memory.max": "max\n", "sys/fs/cgroup/limpet/memory.high": "max\n",
			},
			want: 16 * gib, source: "memory of the machine",
		},
		{
			name: "version 2, memory.high below memory.max",
			files: map[string]string{
				"proc/self/cgroup": "0::/limpet\n", "proc/self/mountinfo": mountV2,
				"sys/fs/cgroup/limpet/memory.max": "2147483648\n", "sys/fs/cgroup/limpet/memory.high": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/limpet/memory.high",
		},
		{
			name: "version 2, smaller limit of a parent",
			files: map[string]string{
				"proc/self/cgroup": "0::/system.slice/limpet.service\n", "proc/self/mountinfo": mountV2,
				"sys/fs/cgroup/system.slice/limpet.service/memory.max": "2147483648\n", "sys/fs/cgroup/system.slice/memory.max": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/system.slice/memory.max",
		},
		{
			name: "version 2, in a container with a namespace",
			files: map[string]string{
				"proc/self/cgroup": "0::/\n", "proc/self/mountinfo": mountV2, "sys/fs/cgroup/memory.max": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/memory.max",
		},
		{
			name: "version 2, in a container, with the path on the host",
			files: map[string]string{
				"proc/self/cgroup":         "0::/docker/0123/task\n",
				"proc/self/mountinfo":      "32 23 0:29 /docker/0123 /sys/fs/cgroup ro - cgroup2 cgroup rw\n",
				"sys/fs/cgroup/memory.max": "2147483648\n", "sys/fs/cgroup/task/memory.max": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/task/memory.max",
		},
		{
			name: "version 2, moved out of the namespace",
			files: map[string]string{
				"proc/self/cgroup": "0::/../other\n", "proc/self/mountinfo": mountV2, "sys/fs/cgroup/memory.max": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/memory.max",
		},
		{
			name: "version 1",
			files: map[string]string{
				"proc/self/cgroup": "4:memory:/limpet\n1:cpu:/other\n", "proc/self/mountinfo": mountV1,
				"sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n", "sys/fs/cgroup/memory/limpet/memory.limit_in_bytes": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/memory/limpet/memory.limit_in_bytes",
		},
		{
			name: "version 1, no limit on machines with pages of 4 and 64 KiB",
			files: map[string]string{
				"proc/meminfo": machine, "proc/self/cgroup": "4:cpu,memory:/limpet\n", "proc/self/mountinfo": mountV1,
				"sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n", "sys/fs/cgroup/memory/limpet/memory.limit_in_bytes": "9223372036854710272\n",
			},
			want: 16 * gib, source: "memory of the machine",
		},
		{
			name: "version 1, smaller limit of an invisible parent",
			files: map[string]string{
				"proc/self/cgroup": "4:memory:/pod/0123\n", "proc/self/mountinfo": "36 32 0:33 /pod/0123 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
				"sys/fs/cgroup/memory/memory.limit_in_bytes": "2147483648\n", "sys/fs/cgroup/memory/memory.stat": "cache 7\nhierarchical_memory_limit 1073741824\ntotal_cache 7\n",
			},
			want: gib, source: "/sys/fs/cgroup/memory/memory.stat",
		},
		{
			name: "both versions, memory in version 1",
			files: map[string]string{
				"proc/self/cgroup": "4:memory:/limpet\n0::/\n", "proc/self/mountinfo": mountV1 + strings.ReplaceAll(mountV2, "/sys/fs/cgroup", "/sys/fs/cgroup/unified"),
				"sys/fs/cgroup/memory/limpet/memory.limit_in_bytes": "1073741824\n",
			},
			want: gib, source: "/sys/fs/cgroup/memory/limpet/memory.limit_in_bytes",
		},
		{
			name: "mount point with a space",
			files: map[string]string{
				"proc/self/cgroup": "0::/\n", "proc/self/mountinfo": "32 23 0:29 / /my\\040groups rw - cgroup2 cgroup2 rw\n", "my groups/memory.max": "1073741824\n",
			},
			want: gib, source: "/my groups/memory.max",
		},
		{
			name: "unreadable limit beside others",
			files: map[string]string{
				"proc/meminfo": machine, "proc/self/cgroup": "0::/a/b\n", "proc/self/mountinfo": mountV2,
				"sys/fs/cgroup/a/b/memory.max": "2147483648\n", "sys/fs/cgroup/a/memory.max": "1073741824\n",
			},
			denied: "a/b/memory.max", want: gib, source: "/sys/fs/cgroup/a/memory.max", wantErr: "permission denied",
		},
		{
			name: "invalid limit",
			files: map[string]string{
				"proc/meminfo": machine, "proc/self/cgroup": "0::/a\n", "proc/self/mountinfo": mountV2, "sys/fs/cgroup/a/memory.max": "1G\n",
			},
			want: 16 * gib, source: "memory of the machine", wantErr: "/sys/fs/cgroup/a/memory.max",
		},
		{name: "unreadable groups", files: map[string]string{"proc/meminfo": machine, "proc/self/cgroup": ""}, denied: "self/cgroup", want: 16 * gib, source: "memory of the machine", wantErr: "permission denied"},
		{name: "GOMEMLIMIT", files: map[string]string{"proc/meminfo": machine}, goLimit: gib, want: gib, source: "GOMEMLIMIT"},
		{name: "configured limit", files: map[string]string{"proc/meminfo": machine}, goLimit: 2 * gib, configured: gib, want: gib, source: "setting memory-limit"},
		{name: "configured limit above the memory", files: map[string]string{"proc/meminfo": machine}, configured: 64 * gib, want: 16 * gib, source: "memory of the machine"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := fstest.MapFS{}
			for name, text := range c.files {
				root[name] = &fstest.MapFile{Data: []byte(text)}
			}
			var from fs.FS = root
			if c.denied != "" {
				from = unreadableFiles{root, c.denied}
			}
			got, err := smallestLimit(from, c.goLimit, c.configured)
			if got.Bytes != c.want || got.Source != c.source {
				t.Errorf("got limit %d from %q, want %d from %q", got.Bytes, got.Source, c.want, c.source)
			}
			if (err == nil) != (c.wantErr == "") || (err != nil && !strings.Contains(err.Error(), c.wantErr)) {
				t.Errorf("got error %v, want %q in it", err, c.wantErr)
			}
		})
	}
}

func TestApplySetsLimitOfRuntime(t *testing.T) {
	before := debug.SetMemoryLimit(math.MaxInt64)
	t.Cleanup(func() { debug.SetMemoryLimit(before) })
	const configured = 100 << 20 // smaller than the memory of any machine that runs this test
	if got, err := Apply(configured); got.Bytes != configured || err != nil {
		t.Errorf("got limit %+v, error %v; want the configured limit", got, err)
	}
	if soft := debug.SetMemoryLimit(-1); soft != configured/10*9 {
		t.Errorf("got Go memory limit %d, want 90%% of %d", soft, configured)
	}
	if got := Process(); got.Bytes != configured/10*9 {
		t.Errorf("got limit %+v from Process, want 90 %% of the configured limit", got)
	}
	debug.SetMemoryLimit(50 << 20)
	if got, err := Apply(configured); got != (Limit{50 << 20, goLimit}) || err != nil || debug.SetMemoryLimit(-1) != 50<<20 {
		t.Errorf("got limit %+v and error %v with a lower GOMEMLIMIT, want the limit from GOMEMLIMIT", got, err)
	}
}

func TestMeterAddsGrowthSinceLastCollection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := sample{cycles: 1, live: 100, other: 10}
		m := &Meter{read: func() sample { return now }}
		for i, c := range []struct {
			next sample
			data int
			want uint64
		}{
			{sample{1, 100, 10}, 50, 110},
			{sample{1, 100, 10}, 80, 140}, // the last collection did not count the new data
			{sample{1, 100, 10}, 20, 80},
			{sample{2, 90, 12}, 30, 102}, // the new collection counts all data
			{sample{2, 90, 12}, 31, 103},
			{sample{3, 5, 0}, 1000, 5},
			{sample{3, 5, 0}, 0, 0},
		} {
			now = c.next
			if got := m.Used(c.data); got != c.want {
				t.Errorf("step %d: got %d bytes, want %d", i, got, c.want)
			}
			time.Sleep(sampleEvery)
		}
	})
}

func TestMetricsOfRuntimeExist(t *testing.T) {
	m := NewMeter()
	data := make([]byte, 64<<20)
	runtime.GC()
	with := m.Used(0)
	runtime.KeepAlive(data)
	runtime.GC()
	m.at = m.at.Add(-sampleEvery)
	if without := m.Used(0); without == 0 || with < without+32<<20 {
		t.Errorf("got %d bytes with 64 MiB of data, and %d without", with, without)
	}
}
