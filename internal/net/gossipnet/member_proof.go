package gossipnet

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

// Any member of a gossip ring can send messages about other members, and memberlist believes them. Therefore the
// metadata of each member ends with a proof that the member itself has created the metadata. The proof also covers the
// member's name and gossip address, which are not part of the metadata.

const (
	nodeKind        = "limpet gossip node 1"
	memberKind      = "limpet gossip member 1"
	startNumberSize = 8
	// NodeProofSize is the length of the proof at the end of a node's metadata, in bytes. Only nodes can create this proof,
	// because it needs one of their secret keys.
	NodeProofSize = startNumberSize + sha256.Size
	idSize        = 16
	// memberProofSize is the length of the proof at the end of a member's metadata, in bytes. The proof consists of a public
	// key and a signature.
	memberProofSize = ed25519.PublicKeySize + ed25519.SignatureSize
)

// ErrInvalidProof means that the metadata of a member has no valid proof.
var ErrInvalidProof = errors.New("the proof does not match its name, address and data")

// signedData returns the data that a proof covers.
func signedData(kind, name, addr string, metadata []byte) []byte {
	var out []byte
	for _, part := range []string{kind, name, addr} {
		out = binary.AppendUvarint(out, uint64(len(part)))
		out = append(out, part...)
	}
	return append(out, metadata...)
}

func nodeMAC(key []byte, name, addr string, metadata []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(signedData(nodeKind, name, addr, metadata))
	return mac.Sum(nil)
}

// SignNode appends a proof to the metadata of a node. The key is one of the keys that only nodes have. The number start
// identifies the start of the node's process, and must grow with each start.
func SignNode(key []byte, name, addr string, start int64, metadata []byte) []byte {
	out := binary.BigEndian.AppendUint64(append([]byte(nil), metadata...), uint64(start))
	return append(out, nodeMAC(key, name, addr, out)...)
}

// VerifyNode checks the proof of a node. The proof must match one of the keys. VerifyNode returns the number start that
// the node has passed to [SignNode].
func VerifyNode(keys [][]byte, name, addr string, b []byte) (start int64, err error) {
	if len(b) >= NodeProofSize {
		said, proof := b[:len(b)-sha256.Size], b[len(b)-sha256.Size:]
		for _, key := range keys {
			if hmac.Equal(proof, nodeMAC(key, name, addr, said)) {
				return int64(binary.BigEndian.Uint64(said[len(said)-startNumberSize:])), nil
			}
		}
	}
	return 0, fmt.Errorf("%q at %s did not prove that it is a node: %w; check that all nodes have the same cluster key", name, addr, ErrInvalidProof)
}

// NodeMetadata returns the metadata of a node without the proof.
func NodeMetadata(b []byte) []byte { return b[:max(0, len(b)-NodeProofSize)] }

// Identity identifies a member of the gossip that nodes share with workers. The member's name is derived from its
// public key, so no other member can use the name.
type Identity struct{ key ed25519.PrivateKey }

// NewIdentity returns a new identity. Each process needs a new one.
func NewIdentity() (Identity, error) {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return Identity{}, fmt.Errorf("create a gossip identity: %w", err)
	}
	return Identity{key}, nil
}

// IdentityFromSeed returns the identity whose [Identity.Seed] is given, for a process that replaces a dead one.
func IdentityFromSeed(seed []byte) (Identity, error) {
	if len(seed) != ed25519.SeedSize {
		return Identity{}, fmt.Errorf("the seed of a gossip identity has %d bytes: must have %d", len(seed), ed25519.SeedSize)
	}
	return Identity{ed25519.NewKeyFromSeed(seed)}, nil
}

// Seed returns the private key, which must stay secret.
func (i Identity) Seed() []byte { return i.key.Seed() }

// Name returns the member's name in gossip.
func (i Identity) Name() string { return nameOf(i.key.Public().(ed25519.PublicKey)) } //nolint:forcetypeassert // ed25519 keys have public keys of this type

func nameOf(public []byte) string {
	sum := sha256.Sum256(append([]byte(memberKind), public...))
	return "member-" + hex.EncodeToString(sum[:idSize])
}

// Sign appends a proof to the metadata of the member at the given address.
func (i Identity) Sign(addr string, metadata []byte) []byte {
	public := i.key.Public().(ed25519.PublicKey) //nolint:forcetypeassert // ed25519 keys have public keys of this type
	sig := ed25519.Sign(i.key, signedData(memberKind, i.Name(), addr, metadata))
	return append(append(append([]byte(nil), metadata...), public...), sig...)
}

// VerifyMember checks the proof in the metadata of a member.
func VerifyMember(name, addr string, b []byte) error {
	if len(b) >= memberProofSize {
		said := MemberMetadata(b)
		public, sig := b[len(said):len(said)+ed25519.PublicKeySize], b[len(said)+ed25519.PublicKeySize:]
		if nameOf(public) == name && ed25519.Verify(public, signedData(memberKind, name, addr, said), sig) {
			return nil
		}
	}
	return fmt.Errorf("member %q at %s: %w", name, addr, ErrInvalidProof)
}

// ShortVersion shortens the version that a member publishes. Memberlist panics if a member's metadata is too long.
func ShortVersion(version string) string {
	const longest = 64
	return strings.ToValidUTF8(version[:min(len(version), longest)], "")
}

// MemberMetadata returns the metadata of a member without the proof.
func MemberMetadata(b []byte) []byte { return b[:max(0, len(b)-memberProofSize)] }
