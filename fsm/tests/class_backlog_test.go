package fsm_test

import (
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const directTimers = 256

// runningTimers starts n timers of a paused method.
func runningTimers(n int) string {
	var text strings.Builder
	text.WriteString("hold c.b")
	for i := range n {
		if i%limpetv1.MaxKeyTimers == 0 {
			fmt.Fprintf(&text, "\nimport c/busy%d", i)
		}
		fmt.Fprintf(&text, " timer:t%d=b/1s", i)
	}
	return text.String() + "\nsleep 1s\n? timers c/busy0 => t0 running...\n"
}

// boundKeyWithTimers leaves c/1 on its worker.
const boundKeyWithTimers = `
	trigger setter c.a sticky=c/1
	commit setter.a l=[] timer:t=a/1m timer:u=a/2m
`

func TestBacklogNeedsLevel9AndManyRunningTimers(t *testing.T) {
	for level, running := range map[int32]int{8: directTimers, 9: directTimers - 1} {
		p := &scenarioPlayer{testCluster: newTestClusterAt(t, level)}
		p.playText(storedClass + runningTimers(running) + boundKeyWithTimers + "sleep 1m\n? timers c/1 => t running; u set")
	}
}

func TestBacklogOfTimers(t *testing.T) {
	playWithRestores(t, storedClass+runningTimers(directTimers)+boundKeyWithTimers, []scenario{
		{"a timer waits for the leader, and starts once", `
			sleep 1m
			? place c/1 => backlog
			? timers c/1 => t set; u set
			load c/1 c/1
			load c/1
			? place c/1 => resident
			? timers c/1 => t running; u set`},
		{"a call runs after the timers that are due", `
			sleep 2m
			trigger r c.a sticky=c/1
			name-timer c/1 t first
			name-timer c/1 u second
			commit first.a l+=[1]
			commit second.a l+=[2]
			commit r.a l+=[3]
			? state c/1 => l=[1,2,3]`},
		{"a retried call keeps its earlier position", `
			trigger r c.a sticky=c/1
			fail r.a
			sleep 1m
			? place c/1 => backlog
			retry r continue
			commit r.a l+=[1]
			sleep 0s
			load c/1
			name-timer c/1 t late
			commit late.a l+=[2]
			? state c/1 => l=[1,2]`},
		{"an outdated end of the idle time starts nothing", `
			sleep 30s
			trigger r c.a sticky=c/1
			commit r.a n=1
			sleep 14m59s
			? place c/1 => backlog`},
		{"a timer follows its key from a drained worker", `
			worker two 5` + storedWorker + `
			sleep 1m
			drain one
			free c/1
			? place c/1 => backlog
			load c/1
			name-timer c/1 t first
			? first.a => ASSIGNED...two...`},
		{"a key with a call doesn't join", `
			trigger r c.a sticky=c/1
			sleep 1m
			? timers c/1 => t running; u set`},
		{"the key doesn't leave its worker as idle", `
			sleep 14m
			? place c/1 => backlog
			sleep 1m
			name-timer c/1 t first
			? first.a => ASSIGNED...`},
		{"a released and parked key keeps its timers", `
			sleep 1m
			release-key c/1
			free c/1
			? place c/1 => backlog
			park c/1
			? place c/1 => parked
			load c/1
			? timers c/1 => t running; u set`},
		{"a deletion removes the key", `
			sleep 1m
			delete-key c/1
			load c/1
			? place c/1 => none`},
		{"an import replaces the timers", `
			sleep 1m
			import c/1 replace timer:v=a/1h
			? place c/1 => resident
			load c/1
			? timers c/1 => v set`},
		{"an expiry doesn't wait", `
			import c/2 n=1 keep=1s
			sleep 1s
			? place c/2 => none`},
	})
}
