package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// NewsKind is the kind of change that [News] reports.
type NewsKind uint8

// These are the kinds of changes to leases, pins and sticky keys. The kinds for keys and folders are for metrics. Timelines
// show them only if a free run has failed.
const (
	// LeaseLive means that the worker has opened a stream. Before, it had none, or its stream was interrupted.
	LeaseLive NewsKind = iota + 1
	// LeaseSuspect means that the stream of the worker has ended, or that the worker has unsubscribed. The worker keeps
	// its task runs for some time.
	LeaseSuspect
	// LeaseLost means that the worker has lost its lease and all its task runs.
	LeaseLost
	// PinMoved means that the run is now pinned to another worker.
	PinMoved
	// PinReleased means that the run is no longer pinned to a worker. Its next assignment pins it again.
	PinReleased
	// KeyTaskAssigned means that task runs with sticky keys of one space were assigned. Key is the key of the first one.
	KeyTaskAssigned
	// KeyFreed means that a sticky key has left the worker.
	KeyFreed
	// KeyStuck means that a key has entered [state.BindingStuck], and KeyStillStuck that its free run has failed once more.
	KeyStuck
	KeyStillStuck
	// FolderKept means that a new instance has got the files of its key, and FolderCreated that it has filled a new folder.
	FolderKept
	FolderCreated
	// FolderMoved means that a SOFT key has given up its folder on another disk. FolderMissing means that the folder was older or
	// missing on the worker's own disk.
	FolderMoved
	FolderMissing
)

// News describes a change to a lease or a pin, which nodes show in their timeline. It isn't part of the state, and no
// rule reads it.
type News struct {
	Kind   NewsKind
	Seq    state.Seq
	Wall   int64
	Tenant state.TenantID
	// Worker is the worker with the changed lease, or the new worker of a moved pin. It is empty for a released pin.
	Worker state.WorkerID
	Name   string // the name of Worker
	// Lease is the changed lease. It is empty for news about pins.
	Lease state.Lease
	// Status and Why are the status of the worker after the change of its lease, and the reason for it.
	Status state.WorkerStatus
	Why    *cause.Reason
	// Run is the run whose pin has changed, or the free run of a stuck key. From and FromName identify the worker of the earlier pin.
	Run      state.RunID
	From     state.WorkerID
	FromName string
	// Key is the sticky key that the news is about, or empty. KeyState is for KeyTaskAssigned, and KeyEnd for KeyFreed.
	// FreeFailed is true if the worker asked for a free run, which then could not start, did not complete, or keeps failing.
	Key        state.KeyID
	KeyState   state.KeyState
	KeyEnd     state.KeyEnd
	FreeFailed bool
	// Repeats is the number of further task runs that news of the kind KeyTaskAssigned stands for.
	Repeats int
}

func (m *Machine) addLeaseNews(kind NewsKind, w *state.Worker) {
	m.news = append(m.news, News{
		Kind: kind, Seq: m.st.Seq(), Wall: m.st.Wall(), Tenant: w.Tenant, Worker: w.ID, Name: w.Name,
		Lease: w.Lease, Status: w.Status(), Why: w.StatusReason(),
	})
}

func (m *Machine) addPinNews(kind NewsKind, p *state.Pin, from state.WorkerID) {
	n := News{Kind: kind, Seq: m.st.Seq(), Wall: m.st.Wall(), Tenant: p.Tenant, Run: p.Run, From: from}
	if w, ok := m.st.Worker(from); ok {
		n.FromName = w.Name
	}
	if kind == PinMoved {
		n.Worker = p.Worker
		if w, ok := m.st.Worker(p.Worker); ok {
			n.Name = w.Name
		}
	}
	m.news = append(m.news, n)
}

// addKeyNews adds news about the sticky key n.Key.
func (m *Machine) addKeyNews(n News) {
	n.Seq, n.Wall, n.Tenant = m.st.Seq(), m.st.Wall(), n.Key.Tenant()
	if n.FreeFailed {
		if w, ok := m.st.Worker(n.Worker); ok {
			n.Name = w.Name
		}
	}
	m.news = append(m.news, n)
}

// countKeyAssignment adds news about the assignment of a task run with a sticky key. An entry can have hundreds of them,
// so those with the same space and state share their news.
func (m *Machine) countKeyAssignment(id state.KeyID, keyState state.KeyState) {
	const searched = 4 // enough for the states of one space, in any order
	for i := len(m.news) - 1; i >= max(0, len(m.news)-searched); i-- {
		if n := &m.news[i]; n.Kind == KeyTaskAssigned && n.KeyState == keyState && n.Key.HasSpaceOf(id) {
			n.Repeats++
			return
		}
	}
	m.addKeyNews(News{Kind: KeyTaskAssigned, Key: id, KeyState: keyState})
}
