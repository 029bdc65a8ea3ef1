package gossipnet

import (
	"cmp"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// Memberlist trusts the messages that it receives. It allocates memory for the length in a stream's header before the
// data has arrived, and it reads the protocol versions of a member without checking that all are there. So this package
// first decodes each message from data that has arrived. This matters because anyone with a token that can register
// workers has the key of the workers' gossip.

// versionCount is the number of protocol versions that each member must send.
const versionCount = 6

// memberState is the state of one member, in an alive message or a push-pull message.
type memberState struct {
	Name, Node  string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Incarnation uint32
	State       int
	Vsn         []byte
}

func (l *memberState) check() error {
	if len(l.Vsn) != versionCount {
		return errNotGossip
	}
	return nil
}

// checkAlive checks a packet that announces a live member.
func checkAlive(b []byte) error {
	var said memberState
	if codec.NewDecoderBytes(b[1:], &codec.MsgpackHandle{}).Decode(&said) != nil {
		return errNotGossip
	}
	return said.check()
}

// checkStream accepts only pings, push-pull messages and the answers to them.
func checkStream(plain []byte) error {
	if len(plain) == 0 {
		return errNotGossip
	}
	in := codec.NewDecoderBytes(plain[1:], &codec.MsgpackHandle{})
	switch plain[0] {
	case pingMsg, ackMsg, errMsg:
		var said struct {
			SeqNo                   uint32
			Node, SourceNode, Error string
			SourceAddr, Payload     []byte
			SourcePort              uint16
		}
		if in.Decode(&said) != nil {
			return errNotGossip
		}
		return nil
	case pushPullMsg:
		return checkPushPull(in, len(plain)/minMemberSize)
	}
	return errNotGossip
}

// checkPushPull checks the states of all members in a push-pull message. It returns an error if the message claims to
// contain more members than its length allows.
func checkPushPull(in *codec.Decoder, maxMembers int) error {
	var head struct {
		Nodes, UserStateLen int
		Join                bool
	}
	if in.Decode(&head) != nil || head.Nodes < 0 || head.Nodes > maxMembers || head.UserStateLen != 0 {
		return errNotGossip
	}
	for range head.Nodes {
		var said memberState
		if in.Decode(&said) != nil {
			return errNotGossip
		}
		if err := said.check(); err != nil {
			return err
		}
	}
	return nil
}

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
