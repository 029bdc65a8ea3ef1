package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file checks the values of stored keys on the nodes' disks and in backups, and makes the nodes erase deleted values.
// valuefiles.go has the file system.

const (
	// firstSeedWithErasure is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithErasure = 60
	// shortEraseWithin makes each node begin a round of erasure every four seconds.
	shortEraseWithin = 12 * time.Second
)

// addErasure makes the nodes erase often in a third of the scenarios with a stored class.
func (d randomizer) addErasure(p *Plan) {
	if p.storesClass() && p.Seed >= firstSeedWithErasure && d.chance(1.0/3) {
		p.Steps = append(p.Steps, Step{At: d.randomDuration(0, p.Length/2), For: p.Length / 2, Operation: EraseOften})
	}
}

// eraseOften keeps erase-within short for the given time. The setting needs level 9, and the operation Settings resets it.
func (w *world) eraseOften(host string, length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end) && w.ctx.Err() == nil; {
		if v := w.observer.latest().view; v.Has(feature.ValuesOnDisk) && v.Settings().EraseWithin == 0 {
			w.setEraseWithin(host, shortEraseWithin)
		}
		_ = sleep(w.ctx, time.Second)
	}
	w.endErasure()
}

// endErasure sets erase-within to its default. Otherwise, the entries of the rounds would keep the cluster from resting.
func (w *world) endErasure() {
	if w.observer.latest().view.Settings().EraseWithin != 0 {
		w.setEraseWithin("c1", 0)
	}
}

func (w *world) setEraseWithin(host string, d time.Duration) {
	w.proposeForOperator(host, history.OpSettings, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
		Settings: &limpetv1.Settings{EraseWithin: int64(d)}, Changed: []string{"erase_within"},
	}}})
}

func (w *world) recordValues(node, what string) {
	w.recorder.Add(history.Event{Kind: history.ValuesHandled, Node: node, Cause: what})
}

// checkStorage fails the scenario if a process has noticed wrong values, or damage without a fault. The node itself would
// only repair them.
func (w *world) checkStorage(p *nodeProcess) {
	storage := p.node.Storage()
	if damage := storage.GetDamage(); damage == state.ErrWrongValues.Error() || damage != "" && !w.plan.damages(p.name) {
		w.fail("node %s has found damage that no fault explains: %s", p.name, damage)
	}
	if storage.GetErasedUntilMs() != 0 {
		w.recordValues(p.name, history.ValuesErased)
	}
}

// checkFinalValues checks that each node has exactly the values of its state, and records a read of all keys at the node with
// the newest state. It uses no network, so no virtual time passes.
func (w *world) checkFinalValues() {
	if !w.plan.storesClass() {
		return
	}
	since := w.recorder.Since(time.Now())
	var readers []clusterapi.ValueReader
	for _, name := range w.otherNodes() {
		p := w.runningProcess(name)
		if p == nil {
			continue
		}
		r, err := p.node.ReadValues(w.ctx)
		if err == nil {
			readers = append(readers, r)
			err = verifyValues(r)
		}
		if err != nil {
			w.fail("the values of %s at rest: %v", name, err)
		}
	}
	if len(readers) > 0 {
		newest := slices.MaxFunc(readers, func(a, b clusterapi.ValueReader) int { return int(a.View().Now() - b.View().Now()) })
		w.recordAllStoredKeys(history.Event{Op: history.OpReadState, Since: since, Due: w.recorder.Since(time.Now())}, newest)
	}
	for _, r := range readers {
		r.Close()
	}
}

// verifyValues returns an error if a key or a value is missing or wrong, or if the store has other rows.
func verifyValues(r clusterapi.ValueReader) error {
	keys, bytes := 0, 0
	for k, err := range keyReader(r).List("", "") {
		if err != nil {
			return err
		}
		if _, err := r.Load(k); err != nil {
			return err
		}
		keys, bytes = keys+1, bytes+k.Cost()
	}
	for _, u := range r.View().ListUploads() {
		bytes += u.AsKey().Cost()
	}
	if total := r.View().StoredTotal(); keys != total.Keys || bytes != total.Bytes {
		return fmt.Errorf("the list has %d keys with %d bytes, and the state counts %d with %d", keys, bytes, total.Keys, total.Bytes)
	}
	rows, ok := r.(*valuestore.Reader)
	if !ok {
		return errors.New("the reader doesn't belong to a real store")
	}
	return rows.WriteValues(io.Discard)
}

// readRestoredKeys puts the values of a backup into a new store, as a restore does, and records a read of all keys. The writes
// lead from the saved values to the values of the restored state.
func (w *world) readRestoredKeys(read history.Event, b *backup.File, saved state.ValuesID, writes []state.ValueWrite, restored state.View) error {
	store, err := valuestore.Open(valuestore.Config{
		Disk: logstore.DefaultDisk(), Log: hclog.NewNullLogger(), Fatal: func(err error) { w.fail("the store for a backup: %v", err) },
	}, raft.NewInmemSnapshotStore())
	if err != nil {
		return err
	}
	defer store.Close()
	if err := b.Values(saved, func(stream io.Reader) error { return store.Receive(saved, stream) }); err != nil {
		return err
	}
	if err := store.Derive(saved, writes, restored.ValuesID()); err != nil {
		return err
	}
	if err := store.Restore(restored); err != nil {
		return err
	}
	r, err := store.Read(context.Background()) // the scenario may have ended
	if err != nil {
		return err
	}
	defer r.Close()
	w.recordAllStoredKeys(read, r)
	return verifyValues(r)
}
