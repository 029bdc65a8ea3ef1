package member

import (
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// Keys stores the cluster keys of this node: the primary key, which the node proves to others, and the other keys that
// it accepts. All other keys are derived from them, one for each purpose. Workers get the derived keys of their gossip
// ring, and can't compute any other key from them.
type Keys struct {
	mu    sync.Mutex
	list  [][]byte // never empty; a development node without a key has one empty key
	rings map[string]*gossipnet.Keys
}

// Purposes of derived keys.
const (
	purposeWorkerRing = "limpet gossip 1"
	purposeNodeRing   = "limpet gossip of nodes 1"
	purposeProofs     = "limpet proof of a node 1"
)

// NewKeys returns the keys of a node. The node proves to other nodes that it has the key primary. It also accepts nodes
// that prove one of the keys in others.
func NewKeys(primary []byte, others [][]byte) *Keys {
	return &Keys{list: append([][]byte{primary}, others...), rings: map[string]*gossipnet.Keys{}}
}

// ClusterKeys returns the keys for the peer port, the primary key first.
func (k *Keys) ClusterKeys() [][]byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.list
}

// derivedKeys derives a key for the given purpose from each cluster key. The key from the primary one comes first.
func (k *Keys) derivedKeys(purpose string) [][]byte { return deriveKeys(k.ClusterKeys(), purpose) }

func deriveKeys(list [][]byte, purpose string) [][]byte {
	out := make([][]byte, len(list))
	for i, key := range list {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(purpose))
		out[i] = mac.Sum(nil)
	}
	return out
}

// ringKeys returns the derived keys for a gossip ring. When the cluster keys change, Set changes these keys too.
func (k *Keys) ringKeys(purpose string) (*gossipnet.Keys, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	ring, err := gossipnet.NewKeys(deriveKeys(k.list, purpose))
	if err != nil {
		return nil, err
	}
	k.rings[purpose] = ring
	return ring, nil
}

// Set replaces the cluster keys, and the keys of all gossip rings. The peer port uses the new keys only after the
// caller has updated it.
func (k *Keys) Set(primary []byte, others [][]byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.list[0]) == 0 {
		return errors.New("this node has no cluster key: set one and restart the node")
	}
	list := append([][]byte{slices.Clone(primary)}, others...)
	for purpose, ring := range k.rings {
		if err := ring.Set(deriveKeys(list, purpose)); err != nil {
			return err
		}
	}
	k.list = list
	return nil
}

// Fingerprint returns a short identifier of a key that doesn't reveal the key.
func Fingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("limpet key "), key...))
	return fmt.Sprintf("%x", sum[:4])
}

// CheckKeys returns an error if a key has an invalid length. Only a development node may have no key.
func CheckKeys(primary []byte, others [][]byte, dev bool) error {
	for i, k := range others {
		if !validKey(k) {
			return configcheck.Invalid(fmt.Sprintf("OldKeys[%d]", i), fmt.Sprintf("%d bytes", len(k)), "must be 16, 24 or 32 bytes")
		}
	}
	if isDevWithoutKeys := dev && len(primary) == 0 && len(others) == 0; validKey(primary) || isDevWithoutKeys {
		return nil
	}
	return configcheck.Invalid("ClusterKey", fmt.Sprintf("%d bytes", len(primary)), "must be 16, 24 or 32 bytes, the same on all nodes")
}

func validKey(k []byte) bool { return len(k) == 16 || len(k) == 24 || len(k) == 32 }

const (
	// This node probably has another cluster key than the other nodes if at least minKeyRefusals of its messages were
	// refused over at least minKeyRefusalTime, and none was answered.
	minKeyRefusals    = 8
	minKeyRefusalTime = 10 * time.Second
)

// KeyMismatch returns the address of a seed that seems to refuse this node's cluster key, or "" if there is none or if
// any node has answered. The host at that address may also be a stranger, for example after a node has moved. So the
// result is reliable only for a node that was never in a cluster, which isNew reports.
func (n *Nodes) KeyMismatch() (by string, isNew bool) {
	by, times, lasts := n.gossip.nodeRing.Refused()
	if n.OlderRelease() != "" { // the host runs an older release, and has the same key
		return "", false
	}
	if times < minKeyRefusals || lasts < minKeyRefusalTime {
		return "", false
	}
	return by, !n.cfg.Raft.HasState()
}
