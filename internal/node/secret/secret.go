// Package secret encrypts data that nodes store or replicate. The encryption keys are derived from
// the cluster key.
package secret

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"
)

// ErrSealed means that none of the node's cluster keys can decrypt a text.
var ErrSealed = errors.New("it is encrypted with a cluster key that this node does not have")

// keySize is the length of derived keys in bytes, for AES-256.
const keySize = 32

// sealedPrefix is the beginning of encrypted texts. Texts that are not encrypted never start with it: they start with a
// zero byte, or contain DER data, which starts with 0x30.
const sealedPrefix = "sealed1:"

// Derive returns the key for a purpose that is derived from a cluster key. All nodes derive the
// same key. A derived key reveals neither the cluster key nor other derived keys.
func Derive(clusterKey []byte, purpose string) ([]byte, error) {
	key, err := hkdf.Key(sha256.New, clusterKey, nil, "limpet "+purpose, keySize)
	if err != nil {
		return nil, fmt.Errorf("derive a key for %s: %w", purpose, err)
	}
	return key, nil
}

// Keys contains the cluster keys of a node. The first one encrypts, and all of them decrypt.
// Without a key, for example on a development node, texts are not encrypted. Keys is safe for use
// by multiple goroutines. A nil Keys has no keys.
type Keys struct {
	mu      sync.Mutex
	list    [][]byte
	changes int
}

// NewKeys returns keys with a primary key and others that only decrypt. If the primary key is empty, the others are
// ignored.
func NewKeys(primary []byte, others [][]byte) *Keys {
	k := &Keys{}
	k.Set(primary, others)
	return k
}

// Set replaces the keys.
func (k *Keys) Set(primary []byte, others [][]byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.list = nil
	k.changes++
	if len(primary) > 0 {
		k.list = append([][]byte{primary}, others...)
	}
}

// Changes returns how many times the keys were set.
func (k *Keys) Changes() int {
	if k == nil {
		return 0
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.changes
}

// all returns the keys, the primary key first.
func (k *Keys) all() [][]byte {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.list
}

// Seal encrypts a text for a purpose, or returns it unchanged if there is no cluster key. [Keys.Open] decrypts it only
// with the same purpose and name, so nobody can replace one encrypted text with another.
func (k *Keys) Seal(purpose, name string, text []byte) ([]byte, error) {
	list := k.all()
	if len(list) == 0 {
		return text, nil
	}
	aead, err := newCipher(list[0], purpose)
	if err != nil {
		return nil, err
	}
	return aead.Seal([]byte(sealedPrefix), nil, text, []byte(name)), nil //nolint:gosec // the cipher creates a random nonce itself
}

// Open decrypts a text. It returns a text that is not encrypted unchanged. The result current is false if Seal would
// now encrypt the text in another way, so that the caller can encrypt it again. Open returns [ErrSealed] if no key
// fits.
func (k *Keys) Open(purpose, name string, sealed []byte) (text []byte, current bool, err error) {
	list := k.all()
	body, ok := bytes.CutPrefix(sealed, []byte(sealedPrefix))
	if !ok {
		return sealed, len(list) == 0, nil
	}
	for i, key := range list {
		aead, err := newCipher(key, purpose)
		if err != nil {
			return nil, false, err
		}
		if text, err = aead.Open(nil, nil, body, []byte(name)); err == nil {
			return text, i == 0, nil
		}
	}
	return nil, false, ErrSealed
}

// Sealed reports whether a text is encrypted, with any key.
func Sealed(text []byte) bool { return bytes.HasPrefix(text, []byte(sealedPrefix)) }

// newCipher returns the cipher for a purpose.
func newCipher(clusterKey []byte, purpose string) (cipher.AEAD, error) {
	key, err := Derive(clusterKey, purpose)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("create a cipher for %s: %w", purpose, err)
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, fmt.Errorf("create a cipher for %s: %w", purpose, err)
	}
	return aead, nil
}
