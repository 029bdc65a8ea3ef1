package auth

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
)

// keyPurpose is the purpose with which signing keys are encrypted. The cluster key also encrypts other secrets, and an
// encrypted text can only be decrypted with the same purpose.
const keyPurpose = "signing key of tokens"

// NewKey creates an ECDSA P-256 key that signs tokens. Its private part is encrypted with the cluster key.
func NewKey(keys *secret.Keys) (*limpetv1.PutKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("create a token signing key: %w", err)
	}
	id, err := uuid.NewV7()
	if err != nil {
		return nil, fmt.Errorf("create the ID of a token signing key: %w", err)
	}
	return encryptKey(keys, id.String(), key)
}

// EncryptKey returns a copy of a signing key whose private part is encrypted with the cluster key. The private part of
// the original must not be encrypted.
func EncryptKey(keys *secret.Keys, plain *limpetv1.PutKey) (*limpetv1.PutKey, error) {
	key, _, err := decryptKey(&state.Key{ID: plain.GetId(), Private: plain.GetPrivate()}, nil)
	if err != nil {
		return nil, err
	}
	return encryptKey(keys, plain.GetId(), key)
}

func encryptKey(keys *secret.Keys, id string, key *ecdsa.PrivateKey) (*limpetv1.PutKey, error) {
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode a token signing key: %w", err)
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("encode a token signing key: %w", err)
	}
	if private, err = keys.Seal(keyPurpose, id, private); err != nil {
		return nil, fmt.Errorf("encrypt a token signing key: %w", err)
	}
	return &limpetv1.PutKey{Id: id, Private: private, Public: public}, nil
}

// RenewKey returns the signing key that must be added to the state, or nil if the newest one needs no change.
//
// After a change of the cluster key, RenewKey returns a new signing key. A person who has the earlier cluster key and a
// copy of the state also has the earlier signing key. Tokens with that key's signature stay valid until it is retired,
// because its public part is enough to verify them. A key that was stored before there was a cluster key is not
// replaced, but encrypted.
func RenewKey(v state.View, keys *secret.Keys) (*limpetv1.PutKey, error) {
	newest, err := newestKey(v)
	if err != nil {
		return nil, err
	}
	key, current, err := decryptKey(newest, keys)
	switch {
	case errors.Is(err, secret.ErrSealed):
		return NewKey(keys)
	case err != nil:
		return nil, err
	case current && len(newest.Public) > 0:
		return nil, nil
	case secret.Sealed(newest.Private):
		return NewKey(keys)
	}
	return encryptKey(keys, newest.ID, key)
}

// NewestKeyID returns the ID of the key that signs tokens, or an empty ID if there is none. The result current is true
// if the key is encrypted with the current cluster key, or if there is no cluster key.
func NewestKeyID(v state.View, keys *secret.Keys) (id string, current bool) {
	newest, err := newestKey(v)
	if err != nil {
		return "", false
	}
	_, current, err = decryptKey(newest, keys)
	return newest.ID, current && err == nil
}

// CanSign reports whether this node can decrypt the newest signing key.
func CanSign(v state.View, keys *secret.Keys) bool {
	newest, err := newestKey(v)
	if err == nil {
		_, _, err = decryptKey(newest, keys)
	}
	return err == nil
}

// newestKey returns the latest signing key. IDs of keys are ordered by their time of creation.
func newestKey(v state.View) (*state.Key, error) {
	keys := v.Keys()
	if len(keys) == 0 {
		return nil, &Error{Kind: NotReady, Text: "the cluster has no signing key yet; wait until all nodes have joined it"}
	}
	return keys[len(keys)-1], nil
}

// decryptKey decrypts the private part of a signing key. The result current is true if the part is encrypted with the
// current cluster key, or if there is no cluster key.
func decryptKey(k *state.Key, keys *secret.Keys) (key *ecdsa.PrivateKey, current bool, err error) {
	der, current, err := keys.Open(keyPurpose, k.ID, k.Private)
	if err != nil {
		return nil, false, fmt.Errorf("signing key %q: %w", k.ID, err)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, false, fmt.Errorf("signing key %q: %w", k.ID, err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, false, fmt.Errorf("signing key %q is a %T: want ECDSA P-256", k.ID, parsed)
	}
	return key, current, nil
}

// publicKey returns the public part of a signing key. Old keys have no separate public part, but their private part is
// not encrypted.
func publicKey(k *state.Key) (*ecdsa.PublicKey, error) {
	if len(k.Public) == 0 {
		key, _, err := decryptKey(k, nil)
		if err != nil {
			return nil, err
		}
		return &key.PublicKey, nil
	}
	parsed, err := x509.ParsePKIXPublicKey(k.Public)
	if err != nil {
		return nil, fmt.Errorf("signing key %q: %w", k.ID, err)
	}
	key, ok := parsed.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, fmt.Errorf("signing key %q is a %T: want ECDSA P-256", k.ID, parsed)
	}
	return key, nil
}
