package sim

import (
	"context"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file makes the nodes park and load stored keys often. parkedkeys.go observes the results.

const (
	// firstSeedWithQuietKeys is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithQuietKeys = 60
	// quietKeyCount is the number of keys that only the operations ParkOften and UseStoredLists use. The other keys are rarely without a worker.
	quietKeyCount = 4
	// releasedKey is the quiet key that leaves its worker after each call.
	releasedKey = "quiet-3"
)

func quietKey(n int) string { return fmt.Sprintf("quiet-%d", n) }

// allStoredKeys returns the keys that can have stored data.
func allStoredKeys() (keys []string) {
	for n := range keyCount {
		keys = append(keys, stickyKey(n))
	}
	for n := range quietKeyCount {
		keys = append(keys, quietKey(n))
	}
	return keys
}

// parkAfter returns the idle time after which the leader parks a key. It is 0 for every fifth seed, which selects a default that
// is longer than any scenario.
func (p *Plan) parkAfter() time.Duration {
	if !p.storesClass() {
		return 0
	}
	return []time.Duration{0, time.Second, 100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond}[p.Seed%5]
}

// addParking adds the operation ParkOften to two thirds of the scenarios with a stored class.
func (d randomizer) addParking(p *Plan) {
	if p.storesClass() && p.Seed >= firstSeedWithQuietKeys && d.chance(2.0/3) {
		p.Steps = append(p.Steps, Step{At: time.Second, For: p.Length - 2*time.Second, Operation: ParkOften})
	}
}

// parkOften uses the quiet keys for the given time. It also proposes the leader's commands for parking at arbitrary moments,
// because the rules must make each of them safe.
func (w *world) parkOften(host string, length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end) && sleep(w.ctx, w.drawDurationBetween(0, 600*time.Millisecond)) == nil; {
		v := w.observer.latest().view
		if !w.isClassStored.Load() {
			continue
		}
		w.background.Go(func() { w.useQuietKey(host, quietKey(w.randomIndex(quietKeyCount))) })
		if !v.Has(feature.ParkedKeys) {
			continue
		}
		if w.chance(0.5) {
			w.background.Go(func() { w.parkKeys(host, w.randomKeyIDs(0.8)) })
		}
		if w.chance(0.3) {
			w.background.Go(func() { w.loadKeysLate(host, w.randomKeyIDs(0.25)) })
		}
	}
}

// randomKeyIDs returns the ID of each stored key with the given probability.
func (w *world) randomKeyIDs(probability float64) (ids []string) {
	for _, key := range allStoredKeys() {
		if w.chance(probability) {
			ids = append(ids, string(storedKeyID(key)))
		}
	}
	return ids
}

// useQuietKey releases a key that has a worker. Otherwise, it makes a random call of a client or an operator.
func (w *world) useQuietKey(host, key string) {
	_, isBound := w.observer.latest().view.Binding(storedKeyID(key))
	switch n := w.randomIndex(10); {
	case isBound:
		w.releaseStickyKey(host, key)
	case n < 2:
		w.callRepeatedly(host, key)
	case n < 6:
		change := &history.KeyData{Destroys: true, List: []string{w.uuid()}, Keep: keepOf(key)}
		if w.chance(0.4) {
			w.changeRandomTimer(change)
		}
		w.importKey(host, key, change, w.drawItems())
		w.callAtExpiry(host, key)
	case n < 7:
		w.deleteKey(host, key)
	default:
		w.readState(host, key)
	}
}

// callAtExpiry sometimes calls a key at the moment of its expiry, so that the call races with the command that loads the key.
func (w *world) callAtExpiry(host, key string) {
	n := w.observer.latest()
	k := n.storedKey(storedKeyID(key))
	if k == nil || k.ExpiresAt == 0 || len(k.Timers) > 0 || w.chance(0.5) {
		return
	}
	left := n.recordedAt + k.ExpiresAt.Sub(n.instant) - w.recorder.Since(time.Now())
	if sleep(w.ctx, left-time.Duration(w.randomIndex(500))*time.Microsecond) == nil { // about the delay of the network
		w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: key})
	}
}

func (w *world) parkKeys(host string, ids []string) {
	w.proposeForOperator(host, history.OpParkKeys, &limpetv1.Command{Kind: &limpetv1.Command_ParkKeys{ParkKeys: &limpetv1.ParkKeys{Ids: ids}}})
}

// loadKeysLate reads the heads of keys at any node, and proposes this read twice, each time after a pause.
func (w *world) loadKeysLate(host string, ids []string) {
	ctx, cancel := context.WithTimeout(w.ctx, time.Second)
	defer cancel()
	load := &limpetv1.LoadKeys{Ids: ids}
	if err := w.call(ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) (err error) {
		load.Read, err = readHeads(ctx, p, ids)
		return err
	}); err != nil {
		return
	}
	if w.chance(0.3) && !w.plan.hasLiveClass() { // the leader never names a class whose workers don't evict
		load.CrowdedClasses = []string{string(storedKeyID(""))}
	}
	for range 2 {
		if sleep(w.ctx, w.drawDurationBetween(0, 3*time.Second)) != nil || w.faultsEnded.Load() {
			return
		}
		w.proposeForOperator(host, history.OpLoadKeys, &limpetv1.Command{Kind: &limpetv1.Command_LoadKeys{LoadKeys: load}})
	}
}

func readHeads(ctx context.Context, p *nodeProcess, ids []string) (*limpetv1.HeadsRead, error) {
	r, err := p.node.ReadValues(ctx)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	read := &limpetv1.HeadsRead{Era: r.View().Era(), Seq: uint64(r.View().Seq())}
	for _, id := range ids {
		head, err := keyReader(r).EncodedHead(state.KeyID(id))
		if err != nil {
			return nil, err
		}
		if head != nil {
			read.Heads = append(read.Heads, &limpetv1.ParkedHead{Id: id, Head: head})
		}
	}
	return read, nil
}

// importForSecondTenant gives a second tenant a parked key, which has the name of a key of the first tenant.
func (w *world) importForSecondTenant(host, id string) {
	if !w.plan.storesClass() || !w.observer.latest().view.Has(feature.ParkedKeys) {
		return
	}
	imported := &limpetv1.ImportedKey{Space: keySpace, Key: quietKey(0), Commit: w.newCommit(stateCopy{}, &history.KeyData{List: []string{w.uuid()}})}
	w.clients.propose(w.ctx, host, history.Event{Op: history.OpSecondTenant}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
			TenantId: id, Keys: []*limpetv1.ImportedKey{imported}, Actor: "sim",
		}}}
	})
}
