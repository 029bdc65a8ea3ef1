package sim_test

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/faults/sim"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/golden"
)

var (
	recordDir = flag.String("record", "", "write the logs of some scenarios into this folder")
	recordAll = flag.Bool("record-all", false, "with -record, write the log of every scenario")
)

// TestRecordLogs writes the logs of scenarios to files until they contain every kind of command and every case of parking and lists.
// The tests of the state machine replay these logs.
func TestRecordLogs(t *testing.T) {
	if *recordDir == "" {
		t.Skip("-record names no folder")
	}
	folder := fmt.Sprintf("level-%d", state.NewestLevel)
	released, err := golden.Released(*recordDir)
	if err != nil {
		t.Fatal(err)
	}
	if _, ok := released[folder]; ok {
		t.Fatalf("a release has level %d, so its logs must not change: raise state.NewestLevel first", state.NewestLevel)
	}
	const liveClass = "RegisterWorker with classes" // the rules for shared calls and versions have no command of their own
	const displacement = "a displaced key"          // it uses the command for evictions
	missing := map[string]bool{liveClass: true, displacement: true}
	for _, kind := range slices.Concat(sim.CommandKinds(), parkingCases(), listCases()) {
		missing[kind] = true
	}
	for seed := *firstSeed; (len(missing) > 0 || *recordAll) && seed < *firstSeed+seedCount(); seed++ {
		p, log := sim.NewPlan(seed), &golden.Log{}
		var last state.View
		found := 0
		p.OnApplied = func(e *fsm.Entry, v state.View) {
			if missing[liveClass] && slices.ContainsFunc(e.Commands, func(c fsm.Command) bool { return len(c.GetRegisterWorker().GetClasses()) > 0 }) {
				found++
				delete(missing, liveClass)
			}
			isDisplaced := func(r *state.Run) bool { return r.Sticky != nil && r.Sticky.Displaced != nil }
			if missing[displacement] && slices.ContainsFunc(slices.Collect(v.Runs(false)), isDisplaced) {
				found++
				delete(missing, displacement)
			}
			b, err := e.Encode()
			if err != nil {
				t.Error(err)
			}
			log.Entries, last = append(log.Entries, b), v
			if len(log.Entries)%golden.HashEvery == 0 {
				log.Hashes = append(log.Hashes, v.Hash())
			}
		}
		out := playScenario(t, p)
		reached := storedCases(out.History)
		maps.Copy(reached, out.Commands)
		for kind := range reached {
			if missing[kind] {
				found++
				delete(missing, kind)
			}
		}
		if (found == 0 && !*recordAll) || out.Failed() {
			continue
		}
		if len(log.Entries)%golden.HashEvery != 0 {
			log.Hashes = append(log.Hashes, last.Hash())
		}
		var b bytes.Buffer
		if err := last.WriteSnapshot(&b); err != nil {
			t.Fatal(err)
		}
		log.Snapshot = b.Bytes()
		dir := filepath.Join(*recordDir, folder, fmt.Sprintf("seed-%d", seed))
		if err := log.Write(dir); err != nil {
			t.Fatal(err)
		}
		t.Logf("%s: %d entries, %d kinds of command more", dir, len(log.Entries), found)
	}
	if *recordAll {
		return
	}
	for kind := range missing {
		t.Errorf("no scenario contained %q: play more -seeds", kind)
	}
}
