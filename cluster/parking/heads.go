package parking

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file reads the heads of parked keys for commands.

// batch is a read of some keys, all from one state.
type batch struct {
	keys  state.KeyReader
	ids   []string
	read  *limpetv1.HeadsRead
	bytes int // size of the heads
}

func newBatch(keys state.KeyReader) *batch {
	return &batch{keys: keys, read: &limpetv1.HeadsRead{Era: keys.View.Era(), Seq: uint64(keys.View.Seq())}}
}

// add reads one more key. The batch's reader must still be open.
func (b *batch) add(id state.KeyID) error {
	head, err := b.keys.EncodedHead(id)
	if err != nil {
		return err
	}
	if b.ids = append(b.ids, string(id)); head != nil {
		b.read.Heads = append(b.read.Heads, &limpetv1.ParkedHead{Id: string(id), Head: head})
		b.bytes += len(head)
	}
	return nil
}

func (b *batch) isFull() bool { return len(b.ids) >= maxKeysPerCommand || b.bytes >= maxHeadBytes }

// remove takes the keys that have a size in ids out of the batch.
func (b *batch) remove(ids map[state.KeyID]int) {
	b.ids = slices.DeleteFunc(b.ids, func(id string) bool { return ids[state.KeyID(id)] > 0 })
	b.read.Heads = slices.DeleteFunc(b.read.GetHeads(), func(h *limpetv1.ParkedHead) bool { return ids[state.KeyID(h.GetId())] > 0 })
}

func (b *batch) loadCommand(crowdedClasses ...string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_LoadKeys{LoadKeys: &limpetv1.LoadKeys{Ids: b.ids, Read: b.read, CrowdedClasses: crowdedClasses}}}
}

// readHeads reads the first of the keys ids, until their heads have maxHeadBytes.
func readHeads(ctx context.Context, n Node, ids []state.KeyID) (*batch, error) {
	const readTimeout = 3 * time.Second
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	r, err := n.ReadValues(ctx)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	b := newBatch(state.KeyReader{View: r.View(), Rows: r})
	for i := 0; i < len(ids) && b.bytes < maxHeadBytes; i++ {
		if err := b.add(ids[i]); err != nil {
			return nil, err
		}
	}
	return b, nil
}

const (
	// maxRetryTime limits how long an import or a deletion reads again. A read is outdated only if one of its own keys has just been
	// parked or loaded, or if the node is far behind.
	maxRetryTime = 8 * time.Second
	// loadsWithoutMemory is the number of loads that precede a command even if the memory is full, so that keys can still be deleted.
	loadsWithoutMemory = 2
)

// ProposeWithHeads proposes a command together with the heads of its parked keys. ids must come from
// [fsm.KeysToRead]. If the heads don't fit into the command, the first ones are loaded before it. Any node can call this function.
func ProposeWithHeads(ctx context.Context, n Node, cmd fsm.Command, ids []state.KeyID, propose func(fsm.Command) (fsm.Result, error)) (fsm.Result, error) {
	for began, loads := time.Now(), 0; ; {
		next, isLoad := cmd, false
		if v := n.View(); v.Has(feature.ParkedKeys) && !fsm.WasApplied(v, cmd) {
			b, err := readHeads(ctx, n, ids)
			if err != nil {
				return fsm.Result{}, clusterapi.Mark(fmt.Errorf("this node can't read its stored state: %w", err), clusterapi.ErrUnavailable)
			}
			// Each load has at least one key. So further loads mean that the leader parks the keys again, to free memory.
			switch isLoad = len(b.ids) < len(ids); {
			case !isLoad:
				setRead(cmd, b.read)
			case loads == len(ids), loads >= loadsWithoutMemory && !hasMemoryToLoad(v, ids[0]):
				return fsm.Result{Refusal: refusal.New(fsm.CodeExhausted, "keys", strconv.Itoa(len(ids)), cause.Because(cause.NoMemoryForHeads))}, nil
			default:
				next, loads = b.loadCommand(), loads+1
			}
		}
		res, err := propose(next)
		switch isOutdated := res.Refusal != nil && res.Refusal.Why.Code == cause.HeadsOld; {
		case isOutdated && time.Since(began) < maxRetryTime && sleep(ctx, time.Millisecond):
			cmd = proto.CloneOf(cmd) // the previous command may still be in use
		case err != nil || res.Refusal != nil || !isLoad:
			return res, err
		}
	}
}

func setRead(cmd fsm.Command, read *limpetv1.HeadsRead) {
	switch c := cmd.GetKind().(type) {
	case *limpetv1.Command_ImportStoredKeys:
		c.ImportStoredKeys.Read = read
	case *limpetv1.Command_DeleteStoredKeys:
		c.DeleteStoredKeys.Read = read
	case *limpetv1.Command_ForgetStep:
		c.ForgetStep.Read = read
	case *limpetv1.Command_ForgetDisk:
		c.ForgetDisk.Read = read
	}
}
