package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// roundInterval is the time between two rounds if nothing is known to be missing.
	roundInterval = 30 * time.Minute
	// The pause before a node is asked again doubles from minRetryPause. It ends at maxUrgentPause while the history is
	// incomplete, and at maxRetryPause otherwise.
	minRetryPause  = 200 * time.Millisecond
	maxUrgentPause = 3 * time.Second
	maxRetryPause  = time.Minute
	// maxRefusals is the number of successive errors without progress after which the log reports them.
	maxRefusals = 10
	// maxKnownRecords limits the stored records that a request lists. A range with more records is divided first.
	maxKnownRecords = 1024
)

// Host is the node for which a [Copier] works.
type Host interface {
	// Others returns the other nodes.
	Others() []Node
	// IsMember reports whether this node knows the nodes of its cluster, and is one of them.
	IsMember() bool
	// AskCopy sends a request to a node. The answer is nil if the node's version doesn't support the request.
	AskCopy(ctx context.Context, n Node, r *limpetv1.HistoryCopyRequest) (*limpetv1.HistoryCopyAnswer, error)
	// AwaitState waits until this node has published a state with at least the given cluster time, and returns its newest
	// state.
	AwaitState(ctx context.Context, instant state.Instant) (Horizon, error)
	// WithPermit calls work when the budget for processor time allows it.
	WithPermit(ctx context.Context, work func()) error
}

// Horizon describes which runs have left a state.
type Horizon struct {
	// Now is the cluster time of the state.
	Now state.Instant
	// OldestEnd is the end of the oldest finished run in the state, or Now if the state has no finished run.
	OldestEnd state.Instant
}

// HorizonOf returns the horizon of a state.
func HorizonOf(v state.View) Horizon {
	if oldest := v.EndedAfter(state.RunEnd{}, 1); len(oldest) > 0 {
		return Horizon{Now: v.Now(), OldestEnd: oldest[0].FinishedAt}
	}
	return Horizon{Now: v.Now(), OldestEnd: v.Now()}
}

// Copier fetches the records that a store lacks from the other nodes. A store has a gap if the node has joined late, lost
// its disk, got a snapshot, dropped runs, or set a damaged file aside. The copier needn't know where the gap is.
//
// # A round
//
// A round begins after each possible gap, which includes each start of the node, and otherwise every roundInterval.
//
//  1. The round covers a range of cluster time. It ends with the oldest finished run of the state, because the log
//     delivers all later runs. It begins where the store's own limits would delete the records again.
//  2. The copier asks one node after the other for the digests of the parts of that range. The node first waits until its
//     state is as new as this node's state, so that the same runs have left both.
//  3. If the digests of a part differ, the copier compares the parts of that part, until the store has only few records
//     in it. Then it lists these records, and fetches all others in pages, beginning with the latest.
//  4. The copier asks the nodes that have failed again, until all have answered or a new round begins.
//
// If the histories are equal, a round needs one request for each node. A copy that was interrupted continues in the same
// way, so the copier stores nothing about its progress.
//
// # Completeness
//
// The gaps count as filled when a node that is itself complete has answered, or when all nodes have answered or are
// down, and those that have answered form a majority with this node. A gap that appears
// during a round needs another round.
//
// If nodes were down, lists count as complete, but searches for the latest record of a run still ask the other nodes. The
// store also doesn't tell other nodes that it is complete.
//
// A record can arrive from the log and from a copy. The store ignores the second one; see [reading.relate].
type Copier struct {
	store *Store
	host  Host

	// The other fields describe the current round. Only Run uses them.
	gaps       uint64 // the number of gaps that the round fills
	now        state.Instant
	span       timeRange
	answered   map[string]bool // the nodes whose records this node now has
	refusals   map[string]int  // the number of successive errors of each node
	copiedRuns int             // since the start of the copy was logged
	copyBegan  time.Time
}

// NewCopier returns a copier for a store. It does nothing until Run is called.
func NewCopier(store *Store, host Host) *Copier { return &Copier{store: store, host: host} }

// Run makes rounds until ctx ends.
func (c *Copier) Run(ctx context.Context) {
	for pause := time.Duration(0); ; {
		if c.answered == nil || c.gaps != c.store.coverage.get().gaps {
			c.beginRound(ctx)
		}
		wait := roundInterval
		if c.answered != nil && c.askNodes(ctx) {
			c.answered, pause = nil, 0
		} else {
			longest := maxUrgentPause
			if c.store.IsComplete() {
				longest = maxRetryPause
			}
			pause = min(max(2*pause, minRetryPause), longest)
			wait = pause
		}
		if !c.waitForGap(ctx, wait) {
			return
		}
	}
}

// waitForGap waits for a new gap, but at most for limit. It returns false if ctx ends first.
func (c *Copier) waitForGap(ctx context.Context, limit time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(limit):
		return true
	case <-c.store.coverage.newGap:
		return sleep(ctx, minPause) == nil // each dropped run is a gap
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// beginRound sets the fields of a new round. answered stays nil if the node is not ready for a round.
func (c *Copier) beginRound(ctx context.Context) {
	c.answered = nil
	select {
	case <-c.store.coverage.newGap: // this round fills the gap
	default:
	}
	coverage := c.store.coverage.get()
	h, err := c.host.AwaitState(ctx, max(1, coverage.gapInstant)) // the state of a new node has the time 0
	if err != nil || !c.host.IsMember() || c.store.checkReadyForCopies() != nil {
		return
	}
	// Cluster time never runs faster than real time, so runs before from are too old. After the restore of a backup, the
	// store can have records that are later than the finished runs of the state.
	from := max(0, h.Now.Add(-c.store.cfg.MaxAge))
	c.span = timeRange{from, max(h.OldestEnd, c.store.lastPosition().At) + 1}
	c.gaps, c.now, c.answered, c.refusals = coverage.gaps, h.Now, map[string]bool{}, map[string]int{}
}

// askNodes copies from the nodes that have not answered in this round, and reports whether all have answered now.
func (c *Copier) askNodes(ctx context.Context) bool {
	others := c.host.Others()
	answers, down := 0, 0
	for _, n := range others {
		if c.answered[n.Name] {
			answers++
			continue
		}
		copiedBefore := c.copiedRuns
		isComplete, err := c.compare(ctx, n, c.span)
		switch {
		case err == nil:
			c.answered[n.Name] = true
			answers++
			if isComplete {
				c.store.coverage.noteFilled(c.gaps, c.span.from, true)
			}
		case ctx.Err() != nil:
			return false
		case c.isDown(n, err, c.copiedRuns > copiedBefore):
			down++
		}
	}
	if answers+down == len(others) && 2*(answers+1) > len(others)+1 {
		c.store.coverage.noteFilled(c.gaps, c.span.from, down == 0)
	}
	if c.copiedRuns > 0 && c.store.IsComplete() {
		c.store.log.Info("finished copying the history", "runs", c.copiedRuns, "took", time.Since(c.copyBegan).Round(time.Millisecond))
		c.copiedRuns = 0
	}
	return answers == len(others)
}

var (
	errNoAnswer = errors.New("the node does not answer")
	errRefused  = errors.New("the node can't send its history")
)

// isDown records that a copy from a node has failed, and reports whether the round can end without the node.
func (c *Copier) isDown(n Node, err error, hasProgressed bool) bool {
	if hasProgressed {
		c.refusals[n.Name] = 0
	}
	if errors.Is(err, errNoAnswer) {
		return !hasProgressed
	}
	c.store.countFailedCopy()
	if c.refusals[n.Name]++; c.refusals[n.Name] == maxRefusals {
		c.store.log.Warn("failed to copy the history from another node, retrying", "node", n.Name, "error", err)
	}
	return false
}

// compare copies the records of a range that only the other node has. It reports whether that node is complete.
func (c *Copier) compare(ctx context.Context, n Node, r timeRange) (isComplete bool, err error) {
	if r.from = max(r.from, c.store.coverage.get().keptFrom); r.from >= r.to {
		return true, nil
	}
	shift := r.shift()
	request := &limpetv1.HistoryCopyRequest{Kind: &limpetv1.HistoryCopyRequest_Digests_{Digests: &limpetv1.HistoryCopyRequest_Digests{Shift: shift}}}
	answer, err := c.ask(ctx, n, request, r.from, state.RunEnd{At: r.to})
	if err != nil {
		return false, err
	}
	if got := len(answer.GetDigests()); int64(got) != r.countParts(shift) {
		return false, fmt.Errorf("%w: it sent %d digests instead of %d", errRefused, got, r.countParts(shift))
	}
	var own []digest
	if err := c.work(ctx, func() (err error) {
		own, err = c.store.digests(r, shift)
		return err
	}); err != nil {
		return false, err
	}
	differs := func(i int) bool {
		d := answer.GetDigests()[i]
		return d.GetCount() > 0 && own[i] != digest{d.GetCount(), d.GetHash()}
	}
	for i := len(own) - 1; i >= 0; i-- {
		if !differs(i) {
			continue
		}
		part, known := r.part(i, shift), own[i].count
		for ; i > 0 && differs(i-1) && known+own[i-1].count <= maxKnownRecords; i-- { // neighbours share their pages
			part.from, known = r.part(i-1, shift).from, known+own[i-1].count
		}
		if known <= maxKnownRecords || shift == 0 {
			err = c.fetch(ctx, n, part)
		} else {
			_, err = c.compare(ctx, n, part)
		}
		if err != nil {
			return false, err
		}
	}
	return answer.GetIsComplete(), nil
}

// fetch copies the records of a range that only the other node has, one page at a time.
func (c *Copier) fetch(ctx context.Context, n Node, r timeRange) error {
	wanted := &limpetv1.HistoryCopyRequest_Records{MinWall: c.store.minWall()}
	if err := c.work(ctx, func() error {
		wanted.Known = c.store.hashesOf(r)
		return nil
	}); err != nil {
		return err
	}
	for end := (state.RunEnd{At: r.to}); ; {
		c.store.stopCopyingIfFull(end)
		from := max(r.from, c.store.coverage.get().keptFrom)
		if !(state.RunEnd{At: from}).Before(end) {
			return nil
		}
		answer, err := c.ask(ctx, n, &limpetv1.HistoryCopyRequest{Kind: &limpetv1.HistoryCopyRequest_Records_{Records: wanted}}, from, end)
		if err != nil {
			return err
		}
		var pause time.Duration
		if err := c.work(ctx, func() error {
			defer func(began time.Time) { pause = pauseAfter(began) }(time.Now())
			return c.storePage(n, answer, end)
		}); err != nil {
			return err
		}
		if err := sleep(ctx, pause); err != nil || answer.GetNext() == nil {
			return err
		}
		next := positionFromProto(answer.GetNext())
		if !next.Before(end) {
			return fmt.Errorf("%w: its pages don't advance", errRefused)
		}
		end = next
	}
}

// storePage stores the records of an answer, which must be ordered from the position end backwards.
func (c *Copier) storePage(n Node, answer *limpetv1.HistoryCopyAnswer, end state.RunEnd) error {
	for _, p := range answer.GetSkipped() {
		if c.store.coverage.noteSkipped(positionFromProto(p)) {
			c.store.log.Warn("failed to copy a finished run, because it is damaged or too large", "node", n.Name, "run", p.GetRunId())
		}
	}
	records := make([]storedRun, len(answer.GetRecords()))
	for i, encoded := range answer.GetRecords() {
		a, err := state.DecodeArchived(encoded)
		if err != nil {
			return fmt.Errorf("%w: %w", errRefused, err)
		}
		if !state.EndOf(a.Run).Before(end) {
			return fmt.Errorf("%w: its records are out of order", errRefused)
		}
		end = state.EndOf(a.Run)
		records[i] = storedRun{end, encoded, a}
	}
	if len(records) == 0 {
		return nil
	}
	added, err := c.store.addCopies(records)
	if added > 0 && c.copiedRuns == 0 {
		c.copyBegan = time.Now()
		c.store.log.Info("copying missing runs of the history from the other nodes", "node", n.Name)
	}
	c.copiedRuns += added
	c.store.countCopied(added)
	return err
}

// ask sends a request for the records from the time from to the position end.
func (c *Copier) ask(ctx context.Context, n Node, r *limpetv1.HistoryCopyRequest, from state.Instant, end state.RunEnd) (*limpetv1.HistoryCopyAnswer, error) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	r.WaitInstant, r.From, r.Before = int64(c.now), int64(from), positionToProto(end)
	switch answer, err := c.host.AskCopy(ctx, n, r); {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", errNoAnswer, err)
	case answer == nil:
		return nil, fmt.Errorf("%w: %w", errNoAnswer, ErrOldVersion)
	case answer.GetError() != "":
		return nil, fmt.Errorf("%w: %s", errRefused, answer.GetError())
	default:
		return answer, nil
	}
}

// work calls f within the budget for processor time, unless the store has stopped being ready for copies.
func (c *Copier) work(ctx context.Context, f func() error) (err error) {
	if err := c.store.checkReadyForCopies(); err != nil {
		return err
	}
	if busy := c.host.WithPermit(ctx, func() { err = f() }); busy != nil {
		return busy
	}
	return err
}
