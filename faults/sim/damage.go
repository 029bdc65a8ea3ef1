package sim

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file damages the stored values of a node. The scenario ends only when the node has repaired them, and the usual checks
// of all reads and of the final values then judge the repair.

// addDamage damages one node in half of the scenarios in which a repair needs no operator. With a lost disk too, the only
// intact node could lack entries that only the damaged one has, and an old build can't send its values.
func (d randomizer) addDamage(p *Plan) {
	losesDisk := slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Operation == ForgetDisk })
	if !p.storesClass() || p.Seed < firstSeedWithErasure || p.Nodes < 3 || p.OldLevel != 0 || losesDisk || !d.chance(0.5) {
		return
	}
	node := []string{fmt.Sprintf("n%d", 1+d.IntN(p.Nodes))}
	for _, operation := range []Operation{FlipBit, RemoveTable} {
		p.Steps = append(p.Steps, Step{At: d.randomDuration(p.Length/3, p.Length-time.Second), For: 100 * time.Millisecond, Operation: operation, Targets: node})
	}
}

// damages reports whether the plan damages the values of a node.
func (p *Plan) damages(node string) bool {
	return slices.ContainsFunc(p.Steps, func(s Step) bool {
		return (s.Operation == FlipBit || s.Operation == RemoveTable) && s.Targets[0] == node
	})
}

// damageTable changes or deletes a random table of a running node, in all directories that have it.
func (w *world) damageTable(s Step) {
	p := w.runningProcess(s.Targets[0])
	if p == nil {
		return
	}
	files := p.disk.values
	var tables []string
	dirs, _ := files.List(logstore.ValuesFolder) // a node without values has no folder
	for _, dir := range dirs {
		names, _ := files.List(files.PathJoin(logstore.ValuesFolder, dir)) // the node may have deleted it meanwhile
		for _, name := range names {
			if strings.HasSuffix(name, ".sst") && !strings.HasPrefix(dir, "draft-") {
				tables = append(tables, files.PathJoin(logstore.ValuesFolder, dir, name))
			}
		}
	}
	if len(tables) == 0 {
		return
	}
	slices.Sort(tables)
	chosen := tables[w.randomIndex(len(tables))]
	content := files.read(chosen)
	if len(content) == 0 {
		return
	}
	links := slices.DeleteFunc(tables, func(path string) bool { return !slices.Equal(files.read(path), content) })
	at := w.randomIndex(len(content))
	for _, path := range links { // errors mean that the node has deleted the file meanwhile
		if s.Operation == RemoveTable {
			_ = files.Remove(path)
		} else if f, err := files.OpenReadWrite(path, vfs.WriteCategoryUnspecified); err == nil {
			_, _ = f.WriteAt([]byte{content[at] ^ 1}, int64(at))
			_, _ = f.Sync(), f.Close()
		}
	}
}

// read returns the content of a file, or nil.
func (f *valueFiles) read(path string) []byte {
	file, err := f.Open(path)
	if err != nil {
		return nil
	}
	defer func() { _ = file.Close() }()
	content, _ := io.ReadAll(file)
	return content
}

// checkDamage judges damage as soon as a process has found it and has started, because the repair would hide a bug.
func (w *world) checkDamage(p *nodeProcess, started <-chan struct{}) {
	select {
	case <-started:
		w.recordValues(p.name, history.ValuesDamaged)
		w.checkStorage(p)
	case <-p.ctx.Done():
	}
}

// unrepairedDamage returns the damage that a node still has, or "". It reads all values, because the node would find a flipped
// bit only at its daily check.
func (w *world) unrepairedDamage(p *nodeProcess) string {
	if !w.plan.damages(p.name) {
		return ""
	}
	r, err := p.node.ReadValues(w.ctx)
	if err == nil {
		err = verifyValues(r)
		r.Close()
	}
	if errors.Is(err, state.ErrWrongValues) {
		w.fail("node %s has wrong values after damage: %v", p.name, err)
	}
	if err != nil {
		return err.Error()
	}
	return p.node.Storage().GetDamage()
}
