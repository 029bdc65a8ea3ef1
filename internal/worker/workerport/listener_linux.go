package workerport

// This file asks the kernel for the sockets that listen at a number; see sock_diag(7). /proc/net/tcp has the same facts, but
// reading it walks through all connections of the machine.

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

const (
	stateListen     = 10 // TCP_LISTEN
	attributeV6Only = 11 // INET_DIAG_SKV6ONLY
	// diagBufferBytes holds any message, because the kernel fills at most a page of 8 KiB unless it has seen a larger buffer.
	diagBufferBytes = 8 << 10
)

// diagID is struct inet_diag_sockid.
type diagID struct {
	Port, PeerPort       [2]byte
	Address, PeerAddress [16]byte
	Interface            uint32
	Cookie               [2]uint32
}

// diagRequest is struct inet_diag_req_v2, after its header.
type diagRequest struct {
	Header                          unix.NlMsghdr
	Family, Protocol, Extensions, _ uint8
	States                          uint32
	ID                              diagID
}

// diagSocket is struct inet_diag_msg.
type diagSocket struct {
	Family, _, _, _      uint8
	ID                   diagID
	_, _, _, User, Inode uint32
}

// findListeners returns all sockets that can accept a connection to 127.0.0.1 at the number. With SO_REUSEPORT, there can be
// several. The error wraps [errors.ErrUnsupported] if the kernel or a sandbox around the worker doesn't answer such questions.
func findListeners(number int) (listeners []supervisor.Socket, err error) {
	defer func() {
		refusals := []error{unix.EAFNOSUPPORT, unix.EPROTONOSUPPORT, unix.ENOENT, unix.EPERM, unix.EACCES}
		if slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) }) {
			err = fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
		}
	}()
	kernel, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, os.NewSyscallError("open a netlink socket", err)
	}
	defer unix.Close(kernel) //nolint:errcheck // nothing is left to write
	buffer := make([]byte, diagBufferBytes)
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		found, err := dumpListeners(kernel, family, number, buffer)
		if err != nil {
			return nil, os.NewSyscallError("sock_diag", err)
		}
		listeners = append(listeners, found...)
	}
	return listeners, nil
}

// dumpListeners never blocks, because the kernel produces each part of its answer during the read.
func dumpListeners(kernel int, family uint8, number int, buffer []byte) (listeners []supervisor.Socket, _ error) {
	request := diagRequest{Family: family, Protocol: unix.IPPROTO_TCP, States: 1 << stateListen}
	request.Header = unix.NlMsghdr{Len: uint32(binary.Size(request)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
	binary.BigEndian.PutUint16(request.ID.Port[:], uint16(number))
	n, err := binary.Encode(buffer, binary.NativeEndian, request)
	if err == nil {
		_, err = unix.Write(kernel, buffer[:n])
	}
	for err == nil {
		var messages []syscall.NetlinkMessage
		if n, err = unix.Read(kernel, buffer); err == nil {
			messages, err = syscall.ParseNetlinkMessage(buffer[:n])
		}
		for _, m := range messages {
			if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
				if code := int32(binary.NativeEndian.Uint32(m.Data)); code < 0 {
					return nil, unix.Errno(-code)
				}
				return listeners, nil
			}
			var socket diagSocket
			size, err := binary.Decode(m.Data, binary.NativeEndian, &socket)
			if err != nil {
				return nil, err
			}
			if socket.acceptsLoopback(m.Data[size:]) {
				listeners = append(listeners, supervisor.Socket{Inode: socket.Inode, User: socket.User})
			}
		}
	}
	return nil, err
}

// acceptsLoopback reports whether a listener's address includes 127.0.0.1.
func (s *diagSocket) acceptsLoopback(attributes []byte) bool {
	for len(attributes) > unix.SizeofNlAttr {
		size, kind := int(binary.NativeEndian.Uint16(attributes)), binary.NativeEndian.Uint16(attributes[2:])
		if kind == attributeV6Only && attributes[unix.SizeofNlAttr] != 0 {
			return false
		}
		padded := (max(size, unix.SizeofNlAttr) + unix.NLA_ALIGNTO - 1) &^ (unix.NLA_ALIGNTO - 1)
		attributes = attributes[min(padded, len(attributes)):]
	}
	address := netip.AddrFrom16(s.ID.Address).Unmap()
	if s.Family == unix.AF_INET {
		address = netip.AddrFrom4([4]byte(s.ID.Address[:4]))
	}
	return address.IsUnspecified() || address == netip.AddrFrom4([4]byte{127, 0, 0, 1})
}
