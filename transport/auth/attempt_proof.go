package auth

import (
	"crypto/ecdsa"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"hash"
	"math"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
)

// AttemptProver creates and verifies proofs that a worker was assigned an attempt of a task run. A worker receives the
// proof with the task, in a field that SDKs send back in their reports and never show.
//
// A proof is a MAC of the task run, the attempt and the era. Its key is derived from the cluster's signing key, so each
// node can verify the proofs of all others, and no node stores any. The proof doesn't contain the worker, because each
// assignment has a new attempt number. A new era begins whenever the cluster is restored from a saved state. The era is
// part of the proof because attempt numbers repeat after a restore.
type AttemptProver struct {
	view func() state.View
	keys *secret.Keys
	key  atomic.Pointer[attemptKey]
}

// attemptKey is the key with which an [AttemptProver] creates and verifies proofs. It is derived from a signing key.
// Many goroutines can use it at the same time.
type attemptKey struct {
	signingKeyID      string // ID of the signing key from which this key is derived
	signingKeyCreated int64  // when the signing key was created, in Unix nanoseconds
	keyChanges        int    // how often the cluster keys had changed when this key was derived; after the next change, it is derived again
	macs              sync.Pool
}

type attemptMAC struct {
	hash.Hash
	buf []byte
}

// NewAttemptProver returns an [AttemptProver] for one cluster. The function view returns the current state of the
// cluster, and keys decrypts the signing keys in it.
func NewAttemptProver(view func() state.View, keys *secret.Keys) *AttemptProver {
	return &AttemptProver{view: view, keys: keys}
}

// Proof returns the proof that a worker was assigned this attempt, as a UUID. The era is the number of the cluster's
// current era: see [AttemptProver]. Proof returns "" while this node has no signing key that it can decrypt.
func (a *AttemptProver) Proof(era int64, t state.TaskRunID, attempt int32) string {
	id, ok := a.computeMAC(era, t, attempt)
	if !ok {
		return ""
	}
	return id.String()
}

// Proves reports whether text is the proof that a worker was assigned this attempt in the given era.
func (a *AttemptProver) Proves(text string, era int64, t state.TaskRunID, attempt int32) bool {
	got, err := uuid.Parse(text)
	if err != nil {
		return false
	}
	want, ok := a.computeMAC(era, t, attempt)
	return ok && hmac.Equal(got[:], want[:])
}

// HasProofFormat reports whether text has the format of a proof from [AttemptProver.Proof]. The proof may still be wrong.
func HasProofFormat(text string) bool {
	id, err := uuid.Parse(text)
	return err == nil && id.Version() == proofUUIDVersion
}

// proofUUIDVersion is the UUID version for custom formats.
const proofUUIDVersion = 8

// KeyCreated returns the creation time of the signing key from which the proofs are derived, in Unix nanoseconds. Task
// runs that were assigned before this time have no proof, or a proof from a key that no longer exists.
func (a *AttemptProver) KeyCreated() int64 {
	k, err := a.currentKey()
	if err != nil {
		return math.MaxInt64
	}
	return k.signingKeyCreated
}

func (a *AttemptProver) computeMAC(era int64, t state.TaskRunID, attempt int32) (id uuid.UUID, ok bool) {
	key, err := a.currentKey()
	if err != nil {
		return id, false
	}
	m, _ := key.macs.Get().(*attemptMAC)
	defer key.macs.Put(m)
	m.Reset()
	m.buf = strconv.AppendInt(append(append(m.buf[:0], t...), '/'), int64(attempt), 10)
	if era > 1 { // leave out the first era, because older builds, which know no eras, must accept its proofs
		m.buf = strconv.AppendInt(append(m.buf, '/'), era, 10)
	}
	_, _ = m.Write(m.buf) // a hash never returns an error
	m.buf = m.Sum(m.buf[:0])
	copy(id[:], m.buf)
	id[6], id[8] = id[6]&0x0f|proofUUIDVersion<<4, id[8]&0x3f|0x80
	return id, true
}

// currentKey returns the key that is derived from the oldest signing key that this node can decrypt. All nodes choose
// the same signing key, even while a newer one is being replicated.
func (a *AttemptProver) currentKey() (*attemptKey, error) {
	view, changes := a.view(), a.keys.Changes()
	if k := a.key.Load(); k != nil && k.keyChanges == changes {
		if _, ok := view.Key(k.signingKeyID); ok {
			return k, nil
		}
	}
	err := error(&Error{Kind: NotReady, Text: "the cluster has no signing key yet"})
	for _, stored := range view.Keys() {
		signer, _, closed := decryptKey(stored, a.keys)
		if closed != nil {
			err = closed
			continue
		}
		k, err := deriveAttemptKey(stored.ID, signer)
		if err != nil {
			return nil, err
		}
		k.signingKeyCreated, k.keyChanges = stored.CreatedWall, changes
		a.key.Store(k)
		return k, nil
	}
	return nil, err
}

func deriveAttemptKey(id string, signer *ecdsa.PrivateKey) (*attemptKey, error) {
	private, err := signer.Bytes()
	if err != nil {
		return nil, fmt.Errorf("signing key %q: %w", id, err)
	}
	derived, err := secret.Derive(private, "attempts")
	if err != nil {
		return nil, fmt.Errorf("derive a key from signing key %q: %w", id, err)
	}
	k := &attemptKey{signingKeyID: id}
	k.macs.New = func() any { return &attemptMAC{Hash: hmac.New(sha256.New, derived)} }
	return k, nil
}
