package sim

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// restoreDelay is the time from a backup until its restore. The restored state misses the changes of this time.
const restoreDelay = 3 * time.Second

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
	read := history.Event{Op: history.OpBackup, Client: host, Since: w.recorder.Since(time.Now())}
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
		read.Due = w.recorder.Since(time.Now())
		_ = sleep(w.ctx, restoreDelay)
		w.checkBackup(file, known, read)
	}
}

// checkBackup opens a backup file, and checks the state that a restored cluster would begin with. The state must
// contain the runs in known, which were acknowledged before the backup began. Its stored keys count as a read, whose
// times are in the event read.
func (w *world) checkBackup(file string, known []string, read history.Event) {
	b, err := backup.Open(file)
	if err != nil {
		w.fail("a backup cannot be opened: %v", err)
		return
	}
	defer func() { _ = b.Close() }()
	s, err := b.State(state.Stamp{}, 0)
	if err != nil {
		w.fail("a backup cannot be read: %v", err)
		return
	}
	for _, run := range known {
		if _, ok := s.Run(state.RunID(run)); !ok {
			w.fail("run %s was acknowledged before a backup was asked for, and is not in it", run)
		}
	}
	m := fsm.Fork(s.View)
	options := fsm.RestoreOptions{ClusterID: "the next one", Actor: "sim", Action: "snapshot restore", Why: cause.Quote("a drill"), Era: time.Now().UnixNano()}
	if w.plan.storesClass() {
		options.Level = state.NewestLevel // moves the values of an older backup to the disk
	}
	writes := m.ContinueAfterRestore(options)
	v := m.View()
	for _, text := range v.Check() {
		w.fail("the state that goes on from a backup: %s", text)
	}
	if n := v.Counts().Held; n != 0 {
		w.fail("in the state that goes on from a backup workers hold %d task runs", n)
	}
	if w.plan.storesClass() {
		if err := w.readRestoredKeys(read, b, s.ValuesID(), writes, v); err != nil {
			w.fail("the values of a backup: %v", err)
		}
	}
	for _, b := range boundKeys(v) {
		w.checkRestoredKey(v, b)
	}
}

// checkRestoredKey starts a task of a bound sticky key in a copy of a restored state. The key may have been on another
// worker since the backup. So the task must be told "cold", and get a higher fence than all tasks of the original cluster.
func (w *world) checkRestoredKey(restored state.View, b *state.Binding) {
	home, ok := restored.Worker(b.Worker)
	if !ok {
		return
	}
	m, run, name := fsm.Fork(restored), w.uuid(), b.ID.Name()
	stamp := m.Stamp()
	stamp.Wall = time.Now().Add(24 * time.Hour).UnixNano() // later than all wrong clocks
	m.Begin(stamp)
	m.ApplyCommands([]fsm.Command{
		{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
			WorkerId: string(home.ID), Node: "n1", Session: w.uuid(), Incarnation: home.Incarnation, Token: home.Token,
		}}},
		{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{
			RunId: run, Workflow: "plain", Verdict: &limpetv1.Verdict{StickyKey: &limpetv1.StickyKeyVerdict{Space: keySpace, Key: b.ID.Key()}},
		}}}}},
	})
	if home, ok = m.View().Worker(b.Worker); !ok {
		return
	}
	out := m.ApplyCommands([]fsm.Command{{Kind: &limpetv1.Command_Assign{Assign: &limpetv1.Assign{TaskRunId: run, WorkerId: string(home.ID), Epoch: home.Lease.Epoch}}}})
	if out.Results[0].Refusal != nil { // the key is closing, or its worker takes no tasks
		return
	}
	t := m.View().MustTaskRun(state.TaskRunID(run))
	if t.KeyState != state.KeyCold {
		w.fail("after the restore of a backup, key %s is %s", name, t.KeyState)
	}
	h := w.recorder.History()
	if i := slices.IndexFunc(h, func(e history.Event) bool { return e.Key == name && e.Fence >= t.Fence }); i >= 0 {
		w.fail("after the restore of a backup, key %s has the fence %d, and task run %s had %d", name, t.Fence, h[i].TaskRun, h[i].Fence)
	}
	w.recorder.Add(history.Event{Kind: history.KeyRestored, Key: name})
}

// restoreBackup saves a backup, and replaces the state of the cluster with it after the given time. The nodes must have no faults.
func (w *world) restoreBackup(after time.Duration) {
	dir, err := os.MkdirTemp("", "limpet-sim-")
	if err != nil {
		w.fail("%v", err)
		return
	}
	defer func() { _ = os.RemoveAll(dir) }()
	path, requested := filepath.Join(dir, "backup"), w.recorder.Since(time.Now())
	saved, err := backup.Create(path, func(out io.Writer) (clusterapi.Snapshot, error) {
		return w.runningProcess("n1").node.SaveSnapshot(w.ctx, out)
	})
	if err == nil {
		w.observer.expectRestore(saved.Seq, requested)
		err = sleep(w.ctx, after)
	}
	if err == nil {
		err = w.call(w.ctx, "c1", w.leader(), func(ctx context.Context, p *nodeProcess) error {
			file, err := os.ReadFile(path)
			if err == nil {
				_, err = p.node.ReceiveSnapshot(bytes.NewReader(file))
			}
			if err != nil {
				return err
			}
			return p.node.RestoreSnapshot(ctx, clusterapi.Restore{Sum: saved.Sum, Replace: true, Actor: "sim"})
		})
	}
	if err != nil {
		w.fail("restore a backup: %v", err)
	}
}

func (p *Plan) restoresBackup() bool {
	return slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Operation == Restore })
}
