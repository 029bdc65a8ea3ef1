package propose

import (
	"context"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeLog implements [Log] without Raft. It commits each entry after commitDelay, in order, and applies it to one state
// machine.
type fakeLog struct {
	commitDelay time.Duration
	// onResults receives the results of each committed entry.
	onResults  func([]fsm.Result)
	commitTime clusterapi.Observer
	committed  func(index uint64)

	mu              sync.Mutex
	machine         *fsm.Machine // the committed state
	entries         []*fsm.Entry
	pending         []*fakeEntry
	inFlight        int   // number of entries in flight
	highestInFlight int   // highest value of inFlight so far
	entryError      error // error of every entry from now on
	wrongSeq        bool  // makes LastSeq wrong
}

func newFakeLog(delay time.Duration) *fakeLog {
	l := &fakeLog{commitDelay: delay, machine: fsm.NewMachine(), onResults: func([]fsm.Result) {}}
	l.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1}, Commands: []fsm.Command{clustertest.Bootstrap()}})
	return l
}

// state returns a frozen view of the committed state.
func (l *fakeLog) state() state.View {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.machine.View()
}

func (l *fakeLog) Append(data []byte) Pending {
	l.mu.Lock()
	defer l.mu.Unlock()
	e, err := new(compress.Packer).Decode(data)
	if err != nil {
		panic(err)
	}
	l.entries = append(l.entries, e)
	l.inFlight++
	l.highestInFlight = max(l.highestInFlight, l.inFlight)
	f := &fakeEntry{entry: e, index: uint64(len(l.entries)), done: make(chan struct{})}
	l.pending = append(l.pending, f)
	time.AfterFunc(l.commitDelay, l.commit)
	return f
}

// commit commits the oldest uncommitted entry. A timer calls it for each entry, and timers that expire together run in
// any order.
func (l *fakeLog) commit() {
	l.mu.Lock()
	f := l.pending[0]
	l.pending = l.pending[1:]
	l.inFlight--
	var out fsm.Outcome
	if f.err = l.entryError; f.err == nil {
		out = l.machine.Apply(f.entry)
		if f.seq = out.LastSeq(); l.wrongSeq {
			f.seq = 99
		}
	}
	l.mu.Unlock()
	l.onResults(out.Results)
	close(f.done)
}

func (l *fakeLog) countProposed() (entries, commands int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		commands += len(e.Commands)
	}
	return len(l.entries), commands
}

// fakeEntry implements [Pending].
type fakeEntry struct {
	entry *fsm.Entry
	index uint64
	done  chan struct{}
	err   error
	seq   state.Seq
}

func (f *fakeEntry) Wait(ctx context.Context) error {
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (f *fakeEntry) Index() uint64              { return f.index }
func (f *fakeEntry) LastSeq() (state.Seq, bool) { return f.seq, true }

// newConfig returns the configuration of a proposer that continues from the committed state.
func (l *fakeLog) newConfig(decide func(*fsm.Draft, state.Cursor) state.Cursor) Config {
	head := fsm.Fork(l.state())
	return Config{
		Log: l, Head: head, Clock: NewClock(head.Stamp().Instant, 0, time.Now, time.Now), MaxWaiting: 100000,
		Applied: l.state, Decide: decide, CommitTime: l.commitTime, Committed: l.committed,
	}
}

// propose starts a proposer. The caller must call end to stop it. ended receives the errors of Run and Collect.
func (l *fakeLog) propose(t *testing.T, decide func(*fsm.Draft, state.Cursor) state.Cursor) (p *Proposer, ended <-chan error, end func()) {
	t.Helper()
	p = New(l.newConfig(decide))
	ctx, cancel := context.WithCancelCause(t.Context())
	errs := make(chan error, 2)
	var duties sync.WaitGroup
	for _, duty := range []func(context.Context) error{p.Run, p.Collect} {
		duties.Go(func() {
			err := duty(ctx)
			cancel(err)
			errs <- err
		})
	}
	return p, errs, func() {
		cancel(nil)
		duties.Wait()
		time.Sleep(l.commitDelay) // the log commits the entries in flight
	}
}

// decideInOneCall converts a function that makes all decisions in one call to the type of Config.Decide.
func decideInOneCall(decide func(*fsm.Draft)) func(*fsm.Draft, state.Cursor) state.Cursor {
	return func(d *fsm.Draft, _ state.Cursor) state.Cursor {
		decide(d)
		return state.Cursor{}
	}
}

func newCommands(from, count int) (cmds []fsm.Command) {
	for i := range count {
		c := clustertest.RegisterWorker(from + i)
		c.RequestId = forward.NewRequestID()
		cmds = append(cmds, c)
	}
	return cmds
}

// newOffers returns offers for commands. About half of them contain the encoded command too.
func newOffers(cmds []fsm.Command) (offers []forward.Offer) {
	for _, c := range cmds {
		o := forward.Offer{Command: c}
		if id := c.GetRequestId(); len(id) > 0 && id[len(id)-1]%2 == 1 {
			o.Data, _ = proto.Marshal(c)
		}
		offers = append(offers, o)
	}
	return offers
}
