package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// A deleted key can have traces that the cluster doesn't know: tickets, which are stored nowhere, and earlier folders on any disk.
// So a deletion leaves a [state.KeyDeletion] with a new fence. Fences order these traces exactly, without comparing clocks:
//
//   - A ticket contains the highest fence at its creation. If that is lower, the ticket has ended.
//   - A folder contains the fence of its latest load. If that is lower, its disk removes it.
//
//	                ends tickets    removes all folders
//	a command       yes             yes
//	destroy         no              yes                    a shopper goes on after checking out
//	an expiry       no              no                     nobody has asked to delete a folder that a restore has lost
//
// A restore undoes the deletions after its backup, together with their records.

// These constants are part of the log's meaning.
const (
	// keyDeletionAge is longer than the life of any ticket. If the tenant has had a disk, deletedFoldersAge applies instead.
	keyDeletionAge = 7*24*time.Hour + time.Hour
	// A tenant's oldest record is dropped at maxKeyDeletionsOfTenant, or at minKeyDeletionsOfTenant while all tenants together have
	// maxKeyDeletions. All tickets of the tenant that are older than this record then end.
	minKeyDeletionsOfTenant, maxKeyDeletionsOfTenant = 1000, 100_000
	maxKeyDeletions                                  = 300_000
)

// recordDeletion must be called before the key's binding gets a new fence.
func (m *Machine) recordDeletion(id state.KeyID, endsTickets bool) {
	s, tenant := m.st, id.Tenant()
	d := &state.KeyDeletion{Tenant: tenant, Hash: naming.HashKey(id.Space(), id.Key()), Fence: s.NextFence(), Until: s.Now().Add(keyDeletionAge)}
	if s.FolderHome(tenant) != "" {
		d.Until = s.Now().Add(deletedFoldersAge)
	}
	if earlier, ok := s.KeyDeletion(id); ok {
		d.TicketFence, d.DeletedWall = earlier.TicketFence, earlier.DeletedWall
	}
	if endsTickets {
		d.TicketFence, d.DeletedWall = d.Fence, s.Wall()
	}
	s.SetKeyDeletion(d)
	if own, all := s.CountKeyDeletions(tenant); own > maxKeyDeletionsOfTenant || (own > minKeyDeletionsOfTenant && all > maxKeyDeletions) {
		oldest := s.OldestKeyDeletion(tenant)
		s.DeleteKeyDeletion(oldest)
		if t, _ := s.Tenant(tenant); oldest.TicketFence > t.TicketsEndedAt {
			next := *t
			next.TicketsEndedAt = oldest.TicketFence
			s.SetTenant(&next)
		}
	}
}

// recordDestruction is called when a call at the worker w destroys its key.
func (m *Machine) recordDestruction(id state.KeyID, w *state.Worker) {
	s := m.st
	if s.Has(feature.KeyDeletions) && (w.Class(id.Space()).Folder != nil || s.ResidentFolder(id) != nil) {
		m.recordDeletion(id, false)
	}
}

// endTicketCalls cancels the unfinished calls that would create a deleted key again without a program asking for it: the calls of
// tickets, and the loads for requests at ports. A request with a valid token or ticket starts another load.
func (m *Machine) endTicketCalls(id state.KeyID) {
	s := m.st
	var tasks []*state.TaskRun
	for _, stage := range state.KeyStages() {
		for r := range s.KeyRuns(id, stage) {
			if t := s.MustTaskRun(r.Tasks[0]); r.Sticky.User != "" || s.IsCall(t) && s.Task(t).Name == limpetv1.LoadMethod {
				tasks = append(tasks, t)
			}
		}
	}
	if len(tasks) > 0 {
		m.cancelTaskRuns(tasks, false, m.newStoredEndReason(cause.CancelRequested, cause.Because(cause.KeyWasDeleted)))
	}
}

// checkTicket refuses the call of a ticket that has ended. The node that has checked the ticket may not have known that yet.
func checkTicket(s state.View, id state.KeyID, spec *limpetv1.RunSpec) *Refusal {
	if spec.GetUser() != "" && s.HasTicketEnded(id, spec.GetTicketFence()) {
		return refuse(CodeConflict, "key", id.Name(), cause.TicketEnded)
	}
	return nil
}
