package sim

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// saveAndCheckBackup requests a backup from any node, and checks that the file could be restored.
func (w *world) saveAndCheckBackup(host string) {
	dir, err := os.MkdirTemp("", "limpet-sim-")
	if err != nil {
		w.fail("%v", err)
		return
	}
	defer func() { _ = os.RemoveAll(dir) }()
	c := w.clients
	e := history.Event{Kind: history.Invoke, Op: history.OpBackup, Call: c.nextCallID(), Client: host}
	w.recorder.Add(e)
	c.mu.Lock()
	known := slices.Clone(c.runs)
	c.mu.Unlock()
	file := filepath.Join(dir, "backup")
	const patience = 4 * time.Second
	for e.Kind = history.Unknown; ; {
		ctx, cancel := context.WithTimeout(w.ctx, patience)
		err := w.call(ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) error {
			_, err := backup.Create(file, func(out io.Writer) (clusterapi.Snapshot, error) { return p.node.SaveSnapshot(ctx, out) })
			return err
		})
		cancel()
		if err == nil {
			e.Kind = history.OK
			break
		}
		if sleep(w.ctx, w.drawDurationBetween(50*time.Millisecond, 500*time.Millisecond)) != nil {
			break
		}
	}
	w.recorder.Add(e)
	if e.Kind == history.OK {
		w.checkBackup(file, known)
	}
}

// checkBackup opens a backup file, and checks the state that a restored cluster would begin with. The state must
// contain the runs in known, which were acknowledged before the backup began.
func (w *world) checkBackup(file string, known []string) {
	b, err := backup.Open(file)
	if err != nil {
		w.fail("a backup cannot be opened: %v", err)
		return
	}
	s, err := b.State(state.Stamp{}, 0)
	if err = errors.Join(err, b.Close()); err != nil {
		w.fail("a backup cannot be read: %v", err)
		return
	}
	for _, run := range known {
		if _, ok := s.Run(state.RunID(run)); !ok {
			w.fail("run %s was acknowledged before a backup was asked for, and is not in it", run)
		}
	}
	m := fsm.Fork(s.View)
	m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "the next one", Actor: "sim", Action: "snapshot restore", Why: cause.Quote("a drill"), Era: time.Now().UnixNano()})
	v := m.View()
	for _, text := range v.Check() {
		w.fail("the state that goes on from a backup: %s", text)
	}
	if n := v.Counts().Held; n != 0 {
		w.fail("in the state that goes on from a backup workers hold %d task runs", n)
	}
}
