package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// askTimeout limits how long another node may take to send a finished run. Implementations of [Nodes] return an
	// error earlier if the node doesn't answer at all.
	askTimeout = 30 * time.Second
	// maxSearches limits the number of concurrent searches on other nodes. Further ones wait, and tenants take turns.
	maxSearches = 16
	// silenceMemory is how long searches avoid a node that has not answered. Each request to a frozen node takes a
	// second, and one call can search for a hundred runs.
	silenceMemory = 5 * time.Second
)

// Node is another node of the cluster.
type Node struct{ Name, Addr string }

// Nodes provides access to the other nodes. They may have runs that are missing here, because a node that received a
// snapshot has not seen the runs that were removed from the state before.
type Nodes interface {
	// Others returns the other nodes.
	Others() []Node
	// AskHistory sends a request to a node. The answer is nil if the node's version doesn't support the request.
	AskHistory(ctx context.Context, n Node, r *limpetv1.HistoryRequest) (*limpetv1.HistoryAnswer, error)
}

// Search finds finished runs on this node and on the other nodes. Its methods may be called by any goroutine.
type Search struct {
	store *Store
	nodes Nodes
	slots fairSemaphore // one slot for each search on other nodes

	mu       sync.Mutex           // guards silentAt
	silentAt map[string]time.Time // when each node last failed to answer
}

// NewSearch returns a Search that looks for a run in store first, and then asks nodes.
func NewSearch(store *Store, nodes Nodes) *Search {
	return &Search{
		store: store, nodes: nodes, silentAt: map[string]time.Time{},
		slots: fairSemaphore{freeSlots: maxSearches, waitingSearches: map[state.TenantID][]chan struct{}{}},
	}
}

// Find returns a finished run by its id, or by the id of one of its task runs. It searches this node first. Unless this
// node has a record and can't have missed a later one, Find also asks the other nodes, in the name of the given tenant,
// and returns the latest of all records. It releases the permit in ctx before it asks them.
//
// Find returns nil without an error if no node has the run. If it finds no record, it returns
// [clusterapi.ErrUnavailable] if a node that may have the run doesn't answer, or could not read or send it. If a majority has
// answered without the run, the error also matches [clusterapi.ErrOnlyOnSilentNodes].
func (s *Search) Find(ctx context.Context, tenant state.TenantID, id string) (*state.Archived, error) {
	a, err := s.find(ctx, tenant, &limpetv1.HistoryRequest{Id: id})
	if a != nil {
		return a, nil
	}
	return nil, err
}

// FindLatest is like Find, but returns [clusterapi.ErrUnavailable] instead of a record that may not be the latest. That
// is the case if no majority has answered, or if a node could not read or send its record. now is the cluster time of
// this node's state. Nodes that have not reached this time don't count for the majority.
func (s *Search) FindLatest(ctx context.Context, tenant state.TenantID, id string, now state.Instant) (*state.Archived, error) {
	a, err := s.find(ctx, tenant, &limpetv1.HistoryRequest{Id: id, WaitInstant: int64(now)})
	if a != nil && (err == nil || errors.Is(err, clusterapi.ErrOnlyOnSilentNodes)) {
		return a, nil
	}
	return nil, err
}

// find returns the latest record that it has found, and an error if a node may have a later one.
func (s *Search) find(ctx context.Context, tenant state.TenantID, request *limpetv1.HistoryRequest) (*state.Archived, error) {
	a, isLatest, readErr := s.store.getLatest(request.GetId())
	if isLatest {
		return a, nil
	}
	if readErr != nil {
		s.store.log.Warn("failed to read finished run, asking the other nodes", "id", request.GetId(), "error", readErr)
	}
	others := s.nodes.Others()
	if len(others) == 0 && a != nil && readErr != nil {
		return a, fmt.Errorf("%w: the run %q may have a later record: %w", clusterapi.ErrUnavailable, a.Run.ID, readErr)
	}
	if len(others) == 0 {
		return a, nil
	}
	cpubudget.Release(ctx)
	if err := s.slots.acquire(ctx, tenant); err != nil {
		return a, err
	}
	defer s.slots.release()
	return s.askOtherNodes(ctx, others, request, a)
}

// getLatest is like Get. isLatest is true if there is a record, and the store can't have missed a later one.
func (s *Store) getLatest(id string) (a *state.Archived, isLatest bool, err error) {
	earlier := s.coverage.get() // a copy that ends during Get may have added a later record
	if a, _, err = s.Get(id); a == nil || err != nil {
		return a, false, err
	}
	p, now := state.EndOf(a.Run), s.coverage.get()
	isComplete := earlier.isCompleteFrom(p.At) && now.isCompleteFrom(p.At) && earlier.gaps == now.gaps
	// The copier leaves out records that are too old, and records that the other nodes can't send.
	return a, isComplete && a.Run.FinishedWall >= s.minWall() && !s.coverage.hasSkippedLater(p), nil
}

// askOtherNodes asks the other nodes, one after the other, for a later record than latest, which may be nil.
//
// A run is usually in the history of a majority, so the search doesn't wait for nodes that have just been silent. These
// nodes can still have the only copy, because a node that got a snapshot or lost its disk has gaps for a while.
func (s *Search) askOtherNodes(ctx context.Context, others []Node, request *limpetv1.HistoryRequest, latest *state.Archived) (*state.Archived, error) {
	id := request.GetId()
	missing := (len(others) + 1) / 2 // answers that a majority still needs, in addition to that of this node
	var unreached, failed error
	responsive, silent := s.splitBySilence(others)
	for i, n := range slices.Concat(responsive, silent) {
		isSilent, hasMajority := i >= len(responsive), missing <= 0
		hasUsableRecord := latest != nil && request.GetWaitInstant() == 0 // with an instant, the caller needs the latest record
		if isSilent && (hasMajority || hasUsableRecord) {
			unreached = searchError(n, id, errors.New("it does not answer"))
			break
		}
		if latest != nil {
			request.KnownEnd = int64(latest.Run.FinishedAt)
		}
		answer, err := s.ask(ctx, n, request)
		if err != nil {
			unreached = searchError(n, id, err)
			continue
		}
		a, err := decodeAnswer(answer)
		switch {
		case err != nil:
			failed = searchError(n, id, err)
		case answer.GetIsBehind():
			unreached = searchError(n, id, errors.New("it has not applied the latest changes"))
		default:
			missing--
		}
		if a != nil && (latest == nil || latest.Run.FinishedAt < a.Run.FinishedAt) {
			latest = a
		}
	}
	switch {
	case failed != nil:
		return latest, failed
	case unreached != nil && missing <= 0 && ctx.Err() == nil:
		return latest, clusterapi.Mark(unreached, clusterapi.ErrOnlyOnSilentNodes)
	}
	return latest, unreached
}

// decodeAnswer returns the record of an answer, or nil if the node has none.
func decodeAnswer(answer *limpetv1.HistoryAnswer) (*state.Archived, error) {
	switch {
	case answer == nil:
		return nil, ErrOldVersion
	case answer.GetError() != "":
		return nil, errors.New(answer.GetError())
	case len(answer.GetRecord()) == 0:
		return nil, nil
	}
	return state.DecodeArchived(answer.GetRecord())
}

// ErrOldVersion means that another node can't search its history, because its version is too old.
var ErrOldVersion = errors.New("its version does not support this request")

func searchError(n Node, id string, err error) error {
	return fmt.Errorf("%w: could not ask node %q for the finished run %q: %w", clusterapi.ErrUnavailable, n.Name, id, err)
}

// splitBySilence separates the nodes that have failed to answer within the last silenceMemory from the others. After that
// time, only one search tries such a node again.
func (s *Search) splitBySilence(nodes []Node) (responsive, silent []Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range nodes {
		at, failed := s.silentAt[n.Name]
		if failed && time.Since(at) < silenceMemory {
			silent = append(silent, n)
			continue
		}
		if failed {
			s.silentAt[n.Name] = time.Now()
		}
		responsive = append(responsive, n)
	}
	return responsive, silent
}

// ask sends the request to a node, and remembers if the node gives no answer or is behind.
func (s *Search) ask(ctx context.Context, n Node, request *limpetv1.HistoryRequest) (*limpetv1.HistoryAnswer, error) {
	limited, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answer, err := s.nodes.AskHistory(limited, n, proto.CloneOf(request))
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil && !answer.GetIsBehind():
		delete(s.silentAt, n.Name)
	case ctx.Err() == nil:
		s.silentAt[n.Name] = time.Now()
	}
	return answer, err
}

// Answer returns the answer to another node's search for a finished run. If the run has more than maxBytes bytes, the
// answer is an error that tells the caller to send its request to this node, which is called name.
func (s *Store) Answer(r *limpetv1.HistoryRequest, name string, maxBytes int) *limpetv1.HistoryAnswer {
	a, ok, err := s.Get(r.GetId())
	switch {
	case err != nil && (!ok || r.GetWaitInstant() != 0): // with an instant, the other node needs the latest record
		return &limpetv1.HistoryAnswer{Error: err.Error()}
	case !ok:
		return &limpetv1.HistoryAnswer{}
	case r.GetKnownEnd() != 0 && int64(a.Run.FinishedAt) <= r.GetKnownEnd(): // the other node has this record, or a later one
		return &limpetv1.HistoryAnswer{}
	case a.Size() > maxBytes:
		return &limpetv1.HistoryAnswer{Error: fmt.Sprintf("the run has about %d bytes, but nodes can exchange up to %d: send the request to node %q", a.Size(), maxBytes, name)}
	}
	return &limpetv1.HistoryAnswer{Record: a.Encode(nil)}
}

// maxQueuedSearches limits how many searches of each tenant may wait for a slot.
const maxQueuedSearches = 200

// fairSemaphore limits concurrent searches. Its slots go to the waiting tenants in turn, so that a tenant with many
// searches delays only its own searches.
type fairSemaphore struct {
	mu              sync.Mutex
	freeSlots       int
	waitingSearches map[state.TenantID][]chan struct{} // each channel is closed when its search gets a slot
	tenantTurns     []state.TenantID                   // tenants with waiting searches, in the order of their turns
}

// acquire waits for a slot. The caller must call release afterwards.
func (t *fairSemaphore) acquire(ctx context.Context, tenant state.TenantID) error {
	t.mu.Lock()
	if t.freeSlots > 0 {
		t.freeSlots--
		t.mu.Unlock()
		return nil
	}
	before := len(t.waitingSearches[tenant])
	if before == maxQueuedSearches {
		t.mu.Unlock()
		return fmt.Errorf("%w: %d searches for finished runs of this tenant are already waiting; try again in a second", clusterapi.ErrOverloaded, before)
	}
	if before == 0 {
		t.tenantTurns = append(t.tenantTurns, tenant)
	}
	granted := make(chan struct{})
	t.waitingSearches[tenant] = append(t.waitingSearches[tenant], granted)
	t.mu.Unlock()
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
		t.cancelWait(tenant, granted)
		return fmt.Errorf("%w: the search for a finished run on other nodes did not start in time: %w", clusterapi.ErrUnavailable, ctx.Err())
	}
}

// cancelWait removes a waiting search. If the search has just got a slot, the slot goes to the next one.
func (t *fairSemaphore) cancelWait(tenant state.TenantID, granted chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := slices.Index(t.waitingSearches[tenant], granted)
	if at < 0 {
		t.grantNext()
		return
	}
	t.setWaiting(tenant, slices.Delete(t.waitingSearches[tenant], at, at+1))
	if t.waitingSearches[tenant] == nil {
		t.tenantTurns = slices.DeleteFunc(t.tenantTurns, func(id state.TenantID) bool { return id == tenant })
	}
}

// release frees a slot, which goes to the next waiting search.
func (t *fairSemaphore) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.grantNext()
}

// grantNext assigns a free slot to the next tenant with a waiting search. The caller must hold mu.
func (t *fairSemaphore) grantNext() {
	if len(t.tenantTurns) == 0 {
		t.freeSlots++
		return
	}
	tenant := t.tenantTurns[0]
	t.tenantTurns = t.tenantTurns[1:]
	close(t.waitingSearches[tenant][0])
	if t.setWaiting(tenant, t.waitingSearches[tenant][1:]); t.waitingSearches[tenant] != nil {
		t.tenantTurns = append(t.tenantTurns, tenant)
	}
}

// setWaiting replaces the list of waiting searches of a tenant. The caller must hold mu.
func (t *fairSemaphore) setWaiting(tenant state.TenantID, rest []chan struct{}) {
	if len(rest) == 0 {
		delete(t.waitingSearches, tenant)
		return
	}
	t.waitingSearches[tenant] = rest
}
