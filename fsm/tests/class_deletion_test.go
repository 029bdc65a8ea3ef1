package fsm_test

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// describeDeletion answers the query `? deletion SPACE/KEY`.
func (p *scenarioPlayer) describeDeletion(id state.KeyID) string {
	if d, ok := p.m.Peek().KeyDeletion(id); ok {
		return fmt.Sprintf("folders<%d tickets<%d", d.Fence, d.TicketFence)
	}
	return "none"
}

func TestDeletionEndsOlderTickets(t *testing.T) {
	const refused = "\n? refusal => CONFLICT key \"c/1\": TICKET_ENDED"
	playWithRestores(t, storedClass+"trigger r c.a sticky=c/1 ticket=0\n", []scenario{
		{"of its key", "commit r.a n=1\ndelete-key c/1\n? deletion c/1 => folders<2 tickets<2\ntrigger s c.a sticky=c/1 ticket=1" + refused},
		{"but no later ones", "delete-key c/1\ntrigger s c.a sticky=c/1 ticket=2\n? refusal => none"},
		{"but none of other keys", "delete-key c/1\ntrigger s c.a sticky=c/2 ticket=0\n? refusal => none"},
		{"also without data", "commit r.a\ndelete-key c/1\ntrigger s c.a sticky=c/1 ticket=1" + refused},
		{"of a parked key", "commit r.a n=1\nrelease-key c/1\nfree c/1\npark c/1\ndelete-key c/1\ntrigger s c.a sticky=c/1 ticket=1" + refused},
		{"again", "delete-key c/1\ndelete-key c/1\ntrigger s c.a sticky=c/1 ticket=2" + refused},
		{"for longer than they last", "delete-key c/1\nskip 168h\nsleep 0s\n? deletion c/1 => folders...\nsleep 1h\n? deletion c/1 => none"},
		{"with their calls", `
			trigger waiting c.a sticky=c/1 ticket=0
			trigger own c.a sticky=c/1
			delete-key c/1
			commit r.a n=1
			? state c/1 => none
			? error r.a => KEY_DELETED
			? waiting => CANCELLED
			? own => QUEUED`},
		{"unlike destroy", "commit r.a destroy\n? deletion c/1 => none"},
		{"unlike an expiry", "commit r.a n=1 keep=1s\nsleep 1s\n? state c/1 => none\n? deletion c/1 => none"},
	})
}

func TestDeletionReachesTheEarlierFoldersOfAKey(t *testing.T) {
	playWithRestores(t, firstLoad("hard,expires/1h")+"folder first.a CREATE x\n", []scenario{
		{"but not the next one", "delete-key c/1\n? deletion c/1 => folders<2 ...\ncomplete first.a\n? instance first.a => 3 new=true"},
		{"after destroy, which ends no ticket", "commit first.a destroy\n? deletion c/1 => folders<2 tickets<0"},
		{"after both", "delete-key c/1\ncomplete first.a\ncommit first.a destroy\n? deletion c/1 => folders<4 tickets<2"},
		{"but not after an expiry", "cancel first\nsleep 1h\n? folder c/1 => none\n? deletion c/1 => none"},
		{"after the disk was forgotten", "complete first.a\nforget-disk a c/1\ndelete-key c/1\n? deletion c/1 => folders..."},
		{"for 30 days", "cancel first\ndelete-key c/1\nskip 719h\nsleep 0s\n? deletion c/1 => folders...\nsleep 1h\n? deletion c/1 => none"},
	})
}

func TestDroppedRecordsOfDeletionsEndAllOlderTickets(t *testing.T) {
	const limit, batch = 100_000, 1000
	p := newStoredPlayer(t, storedClass+"delete-key c/first")
	other := state.TenantID(p.createTenant("acme", nil))
	for i := 0; i < limit; i += batch {
		keys := make([]string, batch)
		for j := range keys {
			keys[j] = strconv.Itoa(i + j)
		}
		p.applyStep([]fsm.Command{deleteKeys("c", keys...)})
	}
	v := p.m.Peek()
	if own, _ := v.CountKeyDeletions(testTenant); own != limit || len(v.Check()) > 0 {
		t.Fatalf("got %d records and the problems %q", own, v.Check())
	}
	if !v.HasTicketEnded(testKeyID("c/first"), 0) || v.HasTicketEnded(testKeyID("c/first"), 1) || v.HasTicketEnded(state.NewKeyID(other, "c", "first"), 0) {
		t.Error("want the end of exactly the tenant's tickets from before the dropped record")
	}
}
