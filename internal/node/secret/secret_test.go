package secret_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"testing"

	"github.com/limpet-dev/limpet/internal/node/secret"
)

func TestOpenNeedsTheSameKeyPurposeAndName(t *testing.T) {
	old, next := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 16)
	text := []byte("a private key")
	sealed, err := secret.NewKeys(old, nil).Seal("tokens", "k1", text)
	if err != nil || bytes.Contains(sealed, text) {
		t.Fatalf("got encrypted text %q, error %v; want a text that does not contain the original", sealed, err)
	}
	for _, c := range []struct {
		name              string
		keys              *secret.Keys
		purpose, textName string
		opens             bool
		current           bool
	}{
		{"same key", secret.NewKeys(old, nil), "tokens", "k1", true, true},
		{"old key beside a new one", secret.NewKeys(next, [][]byte{old}), "tokens", "k1", true, false},
		{"other key", secret.NewKeys(next, nil), "tokens", "k1", false, false},
		{"no keys", secret.NewKeys(nil, nil), "tokens", "k1", false, false},
		{"other purpose", secret.NewKeys(old, nil), "attempts", "k1", false, false},
		{"other name", secret.NewKeys(old, nil), "tokens", "k2", false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, current, err := c.keys.Open(c.purpose, c.textName, sealed)
			if c.opens && (err != nil || !bytes.Equal(got, text) || current != c.current) {
				t.Errorf("got text %q, current %v, error %v", got, current, err)
			}
			if !c.opens && !errors.Is(err, secret.ErrSealed) {
				t.Errorf("got text %q, error %v; want ErrSealed", got, err)
			}
		})
	}
}

func TestPlainTextIsNotCurrentWithAClusterKey(t *testing.T) {
	plain := []byte{0x30, 0x01}
	if got, current, err := secret.NewKeys([]byte("0123456789abcdef"), nil).Open("tokens", "k1", plain); err != nil || current || !bytes.Equal(got, plain) {
		t.Errorf("got %q, current %v, error %v with a cluster key, want the plain text, marked as not current", got, current, err)
	}
	if _, current, err := secret.NewKeys(nil, nil).Open("tokens", "k1", plain); err != nil || !current {
		t.Errorf("got current %v, error %v without a cluster key", current, err)
	}
}

// Nodes of different releases can form one cluster, so all releases must derive the same key.
func TestDerivedKeyIsStable(t *testing.T) {
	key, err := secret.Derive([]byte("0123456789abcdef"), "tokens")
	if got := hex.EncodeToString(key); err != nil || got != "53f0acd6210aa2be435544578169de428e6e50a22cc13a5361566b077698d69c" {
		t.Errorf("got key %s, error %v; want the key that all earlier releases derive", got, err)
	}
}

func TestNothingIsEncryptedWithoutAClusterKey(t *testing.T) {
	text, keys := []byte{0x30, 0x01}, secret.NewKeys(nil, [][]byte{[]byte("0123456789abcdef")})
	for _, k := range []*secret.Keys{nil, keys} {
		if got, err := k.Seal("tokens", "k1", text); err != nil || !bytes.Equal(got, text) || secret.Sealed(got) {
			t.Errorf("got %q, error %v; want plain text", got, err)
		}
	}
	before := keys.Changes()
	keys.Set([]byte("0123456789abcdef"), nil)
	if got, err := keys.Seal("tokens", "k1", text); err != nil || !secret.Sealed(got) || keys.Changes() != before+1 || (*secret.Keys)(nil).Changes() != 0 {
		t.Errorf("got %q, error %v after %d changes; want encrypted text", got, err, keys.Changes())
	}
}
