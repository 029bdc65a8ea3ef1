package gossipnet

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

// Message types of memberlist's protocol.
const (
	pingMsg     = 0
	ackMsg      = 2
	aliveMsg    = 4
	pushPullMsg = 6
	compoundMsg = 7
	userMsg     = 8
	compressMsg = 9
	encryptMsg  = 10
	crcMsg      = 12
	errMsg      = 13
)

const (
	encryptionVersion = 1 // version of the encryption with AES-GCM and no padding
	nonceSize         = 12
	tagSize           = 16
	streamHeaderSize  = 5 // length of the header, which contains the type and the length of the encrypted message
	crcHeaderSize     = 5
	minMemberSize     = 32 // minimum size of one member in a push-pull message, in bytes
	firstBufferSize   = 64 << 10
)

var (
	errWrongKey  = errors.New("it is not encrypted with an accepted key")
	errTooLarge  = fmt.Errorf("it has more than %d bytes", maxMessage)
	errNotGossip = errors.New("it is not a gossip message")
)

// Ring is the transport of one memberlist. All rings of a port share its sockets.
type Ring struct {
	port    *Port
	label   string
	keys    *Keys
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
	once    sync.Once
	refused refusals
}

// refusals counts the outgoing streams that the other side closed without a readable answer.
type refusals struct {
	mu        sync.Mutex
	anyAnswer bool // whether any member has answered
	count     int
	since     time.Time
	by        string
}

// Refused returns the address of the member that last closed an outgoing stream without a readable answer, how often
// this has happened, and how long ago it happened first. It returns zero values once any member has answered, because
// then the key is correct.
func (r *Ring) Refused() (by string, times int, lasts time.Duration) {
	r.refused.mu.Lock()
	defer r.refused.mu.Unlock()
	if r.refused.anyAnswer || r.refused.count == 0 {
		return "", 0, 0
	}
	return r.refused.by, r.refused.count, time.Since(r.refused.since)
}

// recordStream records the result of an outgoing stream. The parameter by is the address of the other member, and err
// is nil if this member has answered.
func (r *refusals) recordStream(by net.Addr, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil:
		r.anyAnswer = true
	case errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, errWrongKey):
		if r.count++; r.count == 1 {
			r.since = time.Now()
		}
		r.by = by.String()
	}
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (r *Ring) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	return r.port.Address(ip, port)
}

// WriteTo implements memberlist.Transport.
func (r *Ring) WriteTo(b []byte, addr string) (time.Time, error) {
	return r.port.transport.WriteTo(b, addr)
}

// PacketCh implements memberlist.Transport.
func (r *Ring) PacketCh() <-chan *memberlist.Packet { return r.packets }

// DialTimeout implements memberlist.Transport.
func (r *Ring) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := r.port.transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return &stream{Conn: conn, raw: conn, port: r.port, ring: r, site: netlimit.Site(conn.RemoteAddr())}, nil
}

// StreamCh implements memberlist.Transport.
func (r *Ring) StreamCh() <-chan net.Conn { return r.streams }

// Shutdown implements memberlist.Transport. It leaves the port open for the other rings.
func (r *Ring) Shutdown() error {
	r.once.Do(func() {
		r.port.mu.Lock()
		delete(r.port.rings, r.label)
		r.port.mu.Unlock()
		close(r.done)
	})
	return nil
}

// check decrypts and checks a packet before memberlist receives it.
func (r *Ring) check(buf []byte) error {
	plain, err := r.decrypt(buf, []byte(r.label))
	if err != nil {
		return err
	}
	return checkPacket(plain)
}

// decrypt decrypts b with any of the accepted keys.
func (r *Ring) decrypt(b, data []byte) ([]byte, error) {
	if len(b) < 1+nonceSize+tagSize || b[0] != encryptionVersion {
		return nil, errWrongKey
	}
	for _, key := range *r.keys.accepted.Load() {
		block, err := aes.NewCipher(key)
		if err != nil {
			return nil, err
		}
		gcm, err := cipher.NewGCM(block)
		if err != nil {
			return nil, err
		}
		if plain, err := gcm.Open(nil, b[1:1+nonceSize], b[1+nonceSize:], data); err == nil {
			return plain, nil
		}
	}
	return nil, errWrongKey
}

// checkPacket rejects compressed messages, which memberlist unpacks without a limit, user messages, which Limpet does
// not send, and messages with invalid data about members.
func checkPacket(b []byte) error {
	for len(b) > crcHeaderSize && b[0] == crcMsg {
		b = b[crcHeaderSize:]
	}
	if len(b) == 0 || b[0] == userMsg || b[0] == compressMsg {
		return errNotGossip
	}
	if b[0] == aliveMsg {
		return checkAlive(b)
	}
	if b[0] != compoundMsg {
		return nil
	}
	if len(b) < 2 || len(b) < 2+2*int(b[1]) {
		return errNotGossip
	}
	lengths, rest := b[2:2+2*int(b[1])], b[2+2*int(b[1]):]
	for ; len(lengths) > 0; lengths = lengths[2:] {
		size := int(binary.BigEndian.Uint16(lengths))
		// A compound message contains several other messages. Members never put one compound message into another.
		if size == 0 || size > len(rest) || rest[0] == compoundMsg {
			return errNotGossip
		}
		if err := checkPacket(rest[:size]); err != nil {
			return err
		}
		rest = rest[size:]
	}
	return nil
}

// A stream is a connection with one message in each direction. It reads and checks the complete message before
// memberlist receives any of it.
type stream struct {
	net.Conn
	raw     net.Conn // never changes, so that the port can close it at any time
	port    *Port
	ring    *Ring
	site    netip.Prefix
	inbound bool
	message *bytes.Reader
	failed  error

	// The lock of the port's limiter guards the following fields. The field reserved is the size of the stream's data
	// in bytes. The field removed is true when the limiter no longer counts the stream.
	memory   *fairshare.User // nil until data arrives
	reserved int
	removed  bool
}

// Read implements net.Conn.
func (s *stream) Read(b []byte) (int, error) {
	if s.message == nil && s.failed == nil {
		message, err := s.receive()
		if !s.inbound && !s.port.isOwnAddress(s.RemoteAddr()) {
			s.ring.refused.recordStream(s.RemoteAddr(), err)
		}
		if s.inbound && err != nil {
			s.port.reportRefusal(s.RemoteAddr(), err)
			err = io.EOF // so that memberlist neither logs the error nor answers
		}
		s.message, s.failed = bytes.NewReader(message), err
	}
	if s.failed != nil {
		return 0, s.failed
	}
	return s.message.Read(b)
}

// Close implements net.Conn.
func (s *stream) Close() error {
	s.port.limiter.removeStream(s)
	return s.raw.Close()
}

func (s *stream) receive() ([]byte, error) {
	head := make([]byte, streamHeaderSize)
	if _, err := io.ReadFull(s.Conn, head); err != nil {
		return nil, err
	}
	size := int(binary.BigEndian.Uint32(head[1:]))
	if head[0] != encryptMsg {
		return nil, errWrongKey
	}
	if size > maxMessage {
		return nil, errTooLarge
	}
	message := bytes.NewBuffer(head)
	for left := size; left > 0; { // memory is allocated only for data that has arrived
		next := min(left, max(firstBufferSize, message.Len()))
		out, ok := s.port.limiter.reserve(s, next)
		s.port.closeStreams(out...)
		if !ok {
			return nil, errTooMuchData
		}
		if _, err := io.CopyN(message, s.Conn, int64(next)); err != nil {
			return nil, err
		}
		left -= next
	}
	data := append(bytes.Clone(message.Bytes()[:streamHeaderSize]), s.ring.label...)
	plain, err := s.ring.decrypt(message.Bytes()[streamHeaderSize:], data)
	if err != nil {
		return nil, err
	}
	if err := checkStream(plain); err != nil {
		return nil, err
	}
	return message.Bytes(), nil
}

// Keys contains the encryption keys of one gossip ring. Messages are sent with the first key, and accepted with any of
// them.
type Keys struct {
	accepted atomic.Pointer[[][]byte]
	// ring is memberlist's key ring. Keys are never removed from it, because that would race with its readers. This is
	// safe: messages with other keys than the accepted ones never reach memberlist.
	ring *memberlist.Keyring
}

// NewKeys returns the keys of a ring. The first one is used for sending. Each key must have 16, 24 or 32 bytes.
func NewKeys(list [][]byte) (*Keys, error) {
	k := &Keys{ring: &memberlist.Keyring{}}
	return k, k.Set(list)
}

// Set replaces the keys. It may be called while the ring is in use.
func (k *Keys) Set(list [][]byte) error {
	if len(list) == 0 {
		return errors.New("gossip needs a key")
	}
	for _, key := range list {
		if err := k.ring.AddKey(key); err != nil {
			return fmt.Errorf("add a gossip key: %w", err)
		}
	}
	if err := k.ring.UseKey(list[0]); err != nil {
		return fmt.Errorf("use the gossip key: %w", err)
	}
	list = slices.Clone(list)
	k.accepted.Store(&list)
	return nil
}

// Addresses implements memberlist.EventDelegate. It stores the addresses of the live members. Memberlist's own list
// can't be used, because memberlist changes its nodes while others read them. The zero value is ready to use.
type Addresses struct {
	mu     sync.Mutex
	byName map[string]string
}

// Known returns the set of addresses, in the form host:port.
func (a *Addresses) Known() map[string]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make(map[string]bool, len(a.byName))
	for _, addr := range a.byName {
		out[addr] = true
	}
	return out
}

// NotifyJoin implements memberlist.EventDelegate.
func (a *Addresses) NotifyJoin(n *memberlist.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byName == nil {
		a.byName = map[string]string{}
	}
	a.byName[n.Name] = n.Address()
}

// NotifyUpdate implements memberlist.EventDelegate.
func (a *Addresses) NotifyUpdate(n *memberlist.Node) { a.NotifyJoin(n) }

// NotifyLeave implements memberlist.EventDelegate.
func (a *Addresses) NotifyLeave(n *memberlist.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.byName, n.Name)
}
