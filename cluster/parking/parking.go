// Package parking decides when stored keys leave the nodes' memory, and reads them from the disk when they are needed again.
// fsm/class_parking.go has the rules that make these decisions safe. So nothing here is part of the log's meaning.
package parking

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// defaultIdleTime is the time after its last change or load from which an unused key is parked.
	defaultIdleTime = 10 * time.Minute
	// maxKeysPerCommand and maxHeadBytes limit a command, so that other commands don't wait long for its entry. Its last head can
	// exceed maxHeadBytes.
	maxKeysPerCommand = 256
	maxHeadBytes      = 512 << 10
	// retryPause is the wait after a failed read or proposal.
	retryPause = 20 * time.Millisecond
	// failuresPerWarning is the number of failures in a row after which the duty warns.
	failuresPerWarning = 500
)

// Node contains the methods of a cluster's node that this package uses.
type Node interface {
	View() state.View
	Wall() time.Time
	ReadValues(ctx context.Context) (clusterapi.ValueReader, error)
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// Config contains the dependencies of a [Duty].
type Config struct {
	Node Node
	// SetNextDue asks for a log entry at a cluster time, instead of the time in the previous call. 0 asks for none.
	SetNextDue func(state.Instant)
	// IdleTime replaces defaultIdleTime, unless it is 0.
	IdleTime time.Duration
	Log      hclog.Logger
}

// Duty parks and loads keys during one leadership. It has four goroutines, so that a call never waits behind timers:
//
//	loadAwaitedKeys      loads the keys that calls wait for
//	loadDueKeys          loads the keys whose timers or expiries are due, as fast as workers take them (due.go)
//	startBacklogTimers   starts the timers of resident keys at the same pace (backlog.go)
//	parkIdleKeys         examines the resident keys about once a second (park.go)
//
// Each has at most one command on its way. They keep nothing that the next leader couldn't read from the state and its disk.
type Duty struct {
	cfg                                Config
	wakeAwaited, wakeDue, wakeBacklogs chan struct{} // capacity 1
	// usage describes each class that has parked timers or a backlog. parkIdleKeys replaces it.
	usage atomic.Pointer[map[state.KeyID]classUsage]
}

// NewDuty returns a duty that does nothing before Run is called.
func NewDuty(cfg Config) *Duty {
	cfg.IdleTime = cmp.Or(cfg.IdleTime, defaultIdleTime)
	d := &Duty{cfg: cfg, wakeAwaited: make(chan struct{}, 1), wakeDue: make(chan struct{}, 1), wakeBacklogs: make(chan struct{}, 1)}
	d.usage.Store(new(map[state.KeyID]classUsage))
	return d
}

// Run works until ctx ends.
func (d *Duty) Run(ctx context.Context) error {
	var loaders sync.WaitGroup
	defer loaders.Wait()
	loaders.Go(func() { d.loadAwaitedKeys(ctx) })
	loaders.Go(func() { d.loadDueKeys(ctx) })
	loaders.Go(func() { d.startBacklogTimers(ctx) })
	d.parkIdleKeys(ctx)
	return context.Cause(ctx)
}

// NoticeEntry must be called after the node has applied entries. It doesn't block.
func (d *Duty) NoticeEntry() {
	v := d.cfg.Node.View()
	if v.CountAwaitedKeys() > 0 {
		signal(d.wakeAwaited)
	}
	if v.StoredTotal().ParkedKeys > 0 {
		signal(d.wakeDue)
	}
	if v.CountBacklogKeys() > 0 {
		signal(d.wakeBacklogs)
	}
}

// repeat calls step until ctx ends. If step has found no work, repeat waits for idlePause, and then for a signal.
func (d *Duty) repeat(ctx context.Context, wake <-chan struct{}, idlePause time.Duration, step func() (hasWorked bool, err error)) {
	for failures := 0; ctx.Err() == nil; {
		hasWorked, err := step()
		if err != nil {
			if failures++; failures%failuresPerWarning == 0 {
				d.cfg.Log.Warn("calls or timers wait, because the leader fails to load their keys; try `limpet cluster transfer-leader`", "error", err)
			}
			sleep(ctx, retryPause)
		} else if failures = 0; !hasWorked {
			sleep(ctx, idlePause)
			select {
			case <-wake:
			case <-ctx.Done():
			}
		}
	}
}

// loadAwaitedKeys continues after the last key of its previous command, so that all keys get their turn. It postpones heads for which
// there is no memory.
func (d *Duty) loadAwaitedKeys(ctx context.Context) {
	var next state.KeyID
	postponed := map[state.KeyID]int{} // the sizes of their heads
	d.repeat(ctx, d.wakeAwaited, 0, func() (bool, error) {
		v := d.cfg.Node.View()
		maps.DeleteFunc(postponed, func(id state.KeyID, bytes int) bool { return !v.IsAwaited(id) || hasMemoryForHead(v, id, bytes) })
		ids := nextAwaitedKeys(v, next, postponed)
		if len(ids) == 0 {
			return false, nil
		}
		b, err := readHeads(ctx, d.cfg.Node, ids)
		if err != nil {
			return false, err
		}
		next = ids[len(b.ids)-1] + "\x00"
		var crowded []string
		for _, h := range b.read.GetHeads() {
			if id := state.KeyID(h.GetId()); !hasMemoryForHead(v, id, len(h.GetHead())) {
				postponed[id] = len(h.GetHead())
			} else if !slices.Contains(crowded, string(id.Class())) && isCrowdedForCalls(v, id.Class()) {
				crowded = append(crowded, string(id.Class()))
			}
		}
		if b.remove(postponed); len(b.ids) == 0 {
			return true, nil
		}
		return true, propose(ctx, d.cfg.Node, b.loadCommand(crowded...))
	})
}

// nextAwaitedKeys returns the awaited keys for one command. It begins at from, and continues at the first key.
func nextAwaitedKeys(v state.View, from state.KeyID, postponed map[state.KeyID]int) (ids []state.KeyID) {
	for round, start := range [...]state.KeyID{from, ""} {
		for id := range v.AwaitedKeys("", start) {
			if isRepeated := round > 0 && id >= from; isRepeated || len(ids) == maxKeysPerCommand {
				break
			}
			if postponed[id] == 0 {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

// propose returns a refusal as the error.
func propose(ctx context.Context, n Node, cmd fsm.Command) error {
	res, err := n.Propose(ctx, cmd)
	if err == nil && res.Refusal != nil {
		return res.Refusal
	}
	return err
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// sleep returns false if ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
