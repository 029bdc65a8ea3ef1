package gossipnet

import (
	"cmp"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// MaxMembers limits the members of the gossip that nodes share with workers. Otherwise anyone with a token could
	// fill the memory of the nodes with new names.
	MaxMembers = 16384
	// A member no longer counts towards MaxMembers when it has sent no message for a time between memberExpiry and
	// twice memberExpiry. Memberlist itself would keep dead members for up to two hours if there are MaxMembers,
	// because it first probes all others, two or three a second.
	memberExpiry = 30 * time.Minute
)

// ErrTooManyMembers means that [Members] has refused a new member because of its limit.
var ErrTooManyMembers = errors.New("gossip has too many members")

// Members implements memberlist.AliveDelegate for the gossip that nodes share with workers. It accepts only members
// with a valid proof.
type Members struct {
	Limit int // maximum number of members; 0 means MaxMembers

	mu                sync.Mutex
	current, previous map[string]string // verified address and metadata by name
	periodStart       time.Time
}

// NotifyAlive implements memberlist.AliveDelegate.
func (m *Members) NotifyAlive(n *memberlist.Node) error {
	claim := strings.Join([]string{n.Address(), string(n.Meta)}, "\n")
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := time.Now(); m.current == nil || t.Sub(m.periodStart) >= memberExpiry {
		m.current, m.previous, m.periodStart = map[string]string{}, m.current, t
	}
	known, ok := m.current[n.Name]
	if !ok {
		known, ok = m.previous[n.Name]
	}
	if known != claim {
		if err := VerifyMember(n.Name, n.Address(), n.Meta); err != nil {
			return err
		}
	}
	if !ok && len(m.current)+len(m.previous) >= cmp.Or(m.Limit, MaxMembers) {
		return ErrTooManyMembers
	}
	delete(m.previous, n.Name)
	m.current[n.Name] = claim
	return nil
}
