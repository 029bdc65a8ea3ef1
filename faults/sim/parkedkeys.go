package sim

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file lets the observer see parked keys, which no state contains. The observer keeps its own copy of their rows, so it
// doesn't depend on the disk of any node.

func keyReader(r clusterapi.ValueReader) state.KeyReader {
	return state.KeyReader{View: r.View(), Rows: r}
}

// storedKeys returns the resident and the parked keys of all tenants.
func (n latestState) storedKeys() []*state.StoredKey {
	return append(slices.Collect(n.view.ResidentKeys("", "")), n.parked...)
}

// storedKey returns a resident or parked key, or nil.
func (n latestState) storedKey(id state.KeyID) *state.StoredKey {
	for _, k := range n.storedKeys() {
		if k.ID == id {
			return k
		}
	}
	return nil
}

// canParkOrLoad reports whether a command can change the rows of parked keys.
func canParkOrLoad(c fsm.Command) bool {
	return c.GetParkKeys() != nil || fsm.LoadOf(c) != nil || c.GetImportStoredKeys() != nil || c.GetDeleteStoredKeys() != nil || c.GetForgetDisk() != nil
}

// followParkedKeys updates the observer's rows, and returns the keys that are parked after the entry.
func (d *entryDiff) followParkedKeys(before latestState) []*state.StoredKey {
	if !slices.ContainsFunc(d.entry.Commands, canParkOrLoad) {
		return before.parked
	}
	t, writes := d.observer, fsm.Fork(before.view).Apply(d.entry).ValueWrites
	t.parkedRows.Add(writes)
	t.parkedLog = append(t.parkedLog, parkedWrites{d.view.Seq(), writes})
	return t.listParkedKeys(d.view)
}

// listParkedKeys returns the keys that have rows, and aren't resident in v.
func (t *observer) listParkedKeys(v state.View) (parked []*state.StoredKey) {
	for k, err := range (state.KeyReader{View: v, Rows: &t.parkedRows}).List("", "") {
		if err != nil {
			t.fail("entry %d: %v", t.lastIndex, err)
		} else if resident, _ := v.StoredKey(k.ID); k != resident {
			parked = append(parked, k)
		}
	}
	return parked
}

// checkParkedKeys checks that the state counts the parked keys, and that none of them is in use.
func (d *entryDiff) checkParkedKeys(parked []*state.StoredKey) {
	if counted := d.view.StoredTotal().ParkedKeys; counted != len(parked) {
		d.observer.fail("entry %d: the state counts %d parked keys, and %d have rows", d.index, counted, len(parked))
	}
	for _, k := range parked {
		if !d.view.MayBeParked(k.ID) {
			d.observer.fail("entry %d: the parked key %s is also resident, or has a worker or a ready run", d.index, k.ID.Name())
		}
	}
}

// applyAndRecordParking applies a command to a copy of the state. It records the parked keys that expire in the command, and the
// cases of parking that the command reaches.
func (d *entryDiff) applyAndRecordParking(m *fsm.Machine, c fsm.Command) fsm.Result {
	before := m.View()
	res := m.ApplyCommands([]fsm.Command{c}).Results[0]
	d.recordForgottenDisk(before, c, res)
	switch {
	case !canParkOrLoad(c), fsm.WasApplied(before, c):
	case res.Refusal != nil:
		if res.Refusal.Why.Code == cause.HeadsOld {
			d.recordParking("", history.StaleReadRefused)
		}
	case isOutdatedReadOfTrigger(before, c): // the trigger succeeds without it
		d.recordParking("", history.StaleReadRefused)
	case c.GetParkKeys() == nil:
		d.recordLoadedKeys(before, m.View(), c, res)
	case !res.Ignored && !c.GetRemember(): // clients set Remember
		d.recordParking("", history.ParkedByLeader)
	}
	return res
}

func isOutdatedReadOfTrigger(before state.View, c fsm.Command) bool {
	load := c.GetTriggerRuns().GetLoad()
	return load != nil && !before.AreRowsUnchanged([]state.KeyID{state.KeyID(load.GetIds()[0])}, load.GetRead().GetEra(), state.Seq(load.GetRead().GetSeq()))
}

// recordLoadedKeys records what a successful command has done with the keys whose heads it contains.
func (d *entryDiff) recordLoadedKeys(before, after state.View, c fsm.Command, res fsm.Result) {
	hasHead, isTrigger := map[string]bool{}, c.GetTriggerRuns() != nil
	for _, h := range cmp.Or(fsm.LoadOf(c).GetRead(), c.GetImportStoredKeys().GetRead(), c.GetDeleteStoredKeys().GetRead()).GetHeads() {
		id := state.KeyID(h.GetId())
		hasHead[h.GetId()] = true
		switch _, isResident := after.StoredKey(id); {
		case !before.MayBeParked(id):
		case c.GetImportStoredKeys() != nil:
			d.recordParking(id.Name(), history.ReplacedWhileParked)
		case id.Tenant() != tenant:
			d.recordParking(id.Name(), history.DeletedWithTenant)
		case c.GetDeleteStoredKeys() != nil && !res.Ignored:
			d.recordParking(id.Name(), history.DeletedWhileParked)
		case !isResident:
			d.recordStored(history.Event{Kind: history.KeyExpired, Key: id.Name(), Cause: history.LoadedForExpiry})
			if d.recordParking(id.Name(), history.LoadedForExpiry); isTrigger || before.KeyHasRuns(id) {
				d.recordParking(id.Name(), history.ExpiredBeforeCall)
			}
		case isTrigger || before.KeyHasRuns(id):
			d.recordParking(id.Name(), history.LoadedForCall)
		case after.KeyHasRuns(id):
			d.recordParking(id.Name(), history.LoadedForTimer)
		}
	}
	for _, text := range fsm.LoadOf(c).GetIds() {
		if id := state.KeyID(text); !hasHead[text] && (before.IsAwaited(id) || (isTrigger && before.MayBeParked(id))) {
			d.recordParking(id.Name(), history.NewKeyAwaited)
		}
	}
}

func (d *entryDiff) recordParking(key, what string) {
	d.recordStored(history.Event{Kind: history.ParkingHandled, Key: key, Cause: what})
}

// keyOfDeletedTenant describes a stored key whose tenant was deleted, or returns "".
func keyOfDeletedTenant(n latestState) string {
	for _, k := range n.storedKeys() {
		if _, isLive := n.view.LiveTenant(k.ID.Tenant()); !isLive {
			return "a deleted tenant has the key " + k.ID.Name()
		}
	}
	return ""
}
