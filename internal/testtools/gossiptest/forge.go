// Package gossiptest creates messages of memberlist's protocol, including harmful ones that an attacker with a gossip
// key could send.
package gossiptest

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// Types of memberlist's messages.
const (
	Ping     = 0
	Suspect  = 3
	Alive    = 4
	Dead     = 5
	PushPull = 6
	Compound = 7
	User     = 8
	Compress = 9
	Checksum = 12
)

// MemberMessage is a message about a member. A Dead message with the member's own name in From means that the member leaves.
type MemberMessage struct {
	Incarnation uint32
	Node        string
	From        string `codec:",omitempty"`
	Addr        []byte `codec:",omitempty"`
	Port        uint16 `codec:",omitempty"`
	Meta        []byte `codec:",omitempty"`
	Vsn         []byte `codec:",omitempty"`
}

// Version returns the protocol versions that members send in MemberMessage.Vsn.
func Version() []byte { return []byte{1, 5, 2, 0, 0, 0} }

// Message encodes a message.
func Message(kind byte, fields any) []byte {
	out := bytes.NewBuffer([]byte{kind})
	if err := codec.NewEncoder(out, &codec.MsgpackHandle{}).Encode(fields); err != nil {
		panic(err)
	}
	return out.Bytes()
}

func encrypt(key, plain, data []byte) []byte {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err)
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		panic(err)
	}
	head := make([]byte, 13) // version 1 and a nonce of zeros
	head[0] = 1
	return gcm.Seal(head, head[1:], plain, data)
}

func addLabel(label string) []byte { return append([]byte{244, byte(len(label))}, label...) }

// Packet encrypts a message for UDP.
func Packet(key []byte, label string, plain []byte) []byte {
	return append(addLabel(label), encrypt(key, plain, []byte(label))...)
}

// StreamHeader returns the beginning of a stream with a message of the given size.
func StreamHeader(label string, size int) []byte {
	return binary.BigEndian.AppendUint32(append(addLabel(label), 10), uint32(size))
}

// Stream encrypts a message for TCP.
func Stream(key []byte, label string, plain []byte) []byte {
	const overhead = 29
	out := StreamHeader(label, len(plain)+overhead)
	data := append(bytes.Clone(out[2+len(label):]), label...)
	return append(out, encrypt(key, plain, data)...)
}
