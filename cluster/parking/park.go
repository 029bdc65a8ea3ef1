package parking

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file chooses the keys to park. A key without a worker and without runs is parked in two cases:
//
//   - It has been idle for Config.IdleTime, and isn't due soon.
//   - Such keys need more than their share of the memory.

const (
	// The pause between two searches is minSearchPause, plus pausePerKey for each resident key.
	minSearchPause = time.Second
	pausePerKey    = 20 * time.Microsecond
	// minResidence is how long a loaded key stays, so that an import or a deletion can load its keys in several commands.
	minResidence = 10 * time.Second
)

func searchPause(v state.View, idleTime time.Duration) time.Duration {
	total := v.StoredTotal()
	return min(minSearchPause, idleTime) + time.Duration(total.Keys-total.ParkedKeys)*pausePerKey
}

func (d *Duty) parkIdleKeys(ctx context.Context) {
	n := d.cfg.Node
	for hadKeys := false; sleep(ctx, searchPause(n.View(), d.cfg.IdleTime)); {
		v := n.View()
		hasKeys := v.Has(feature.ParkedKeys) && v.StoredTotal().Keys > 0
		if !hasKeys && !hadKeys {
			continue
		}
		hadKeys = hasKeys
		d.usage.Store(new(measureClasses(v)))
		signal(d.wakeDue)
		signal(d.wakeBacklogs)
		if err := d.park(ctx, chooseKeys(v.AtWall(n.Wall()), d.cfg.IdleTime)); err != nil {
			d.cfg.Log.Debug("failed to park keys", "error", err)
		}
	}
}

// chooseKeys returns the keys to park now.
func chooseKeys(v state.View, idleTime time.Duration) (chosen []*state.StoredKey) {
	soon := v.At(v.Now().Add(min(minResidence, idleTime) + searchPause(v, idleTime))).Stamp()
	var unused []*state.StoredKey
	unusedBytes := 0
	for k := range v.ResidentKeys("", "") {
		idle := time.Duration(v.Wall() - k.UpdatedWall).Abs() // the clock may have been set back
		if k.LoadedAt != 0 {
			idle = v.Now().Sub(k.LoadedAt)
		}
		if isJustLoaded := k.LoadedAt != 0 && idle < min(minResidence, idleTime); isJustLoaded || !fsm.CanPark(v, k.ID) {
			continue
		}
		unused, unusedBytes = append(unused, k), unusedBytes+k.Memory()
		if idle >= idleTime && !k.IsDueAt(soon) {
			chosen = append(chosen, k)
		}
	}
	if unusedBytes >= memoryShare(v) || isMemoryBusy(v) {
		return unused
	}
	return chosen
}

// park proposes as many commands as the keys need.
func (d *Duty) park(ctx context.Context, keys []*state.StoredKey) error {
	for len(keys) > 0 {
		c := &limpetv1.ParkKeys{}
		for bytes := 0; len(keys) > 0 && len(c.GetIds()) < maxKeysPerCommand && bytes < maxHeadBytes; keys = keys[1:] {
			c.Ids, bytes = append(c.Ids, string(keys[0].ID)), bytes+keys[0].Memory()
		}
		if err := propose(ctx, d.cfg.Node, &limpetv1.Command{Kind: &limpetv1.Command_ParkKeys{ParkKeys: c}}); err != nil {
			return err
		}
	}
	return nil
}
