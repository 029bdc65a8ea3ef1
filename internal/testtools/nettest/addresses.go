package nettest

import (
	"fmt"
	"maps"
	"net"
	"strings"
	"sync"
)

// addresses contains the IP addresses of the hosts. A host that never moved has the address 10.0.0.N, where N is the
// number in its name.
type addresses struct {
	mu         sync.Mutex
	changedIPs map[string]string // host -> its current IP address, if it has ever moved
	moves      int
}

func (h *addresses) ipOf(host string) string {
	if ip := h.changedIPs[host]; ip != "" {
		return ip
	}
	return "10.0.0." + host[1:]
}

// AddrOf returns the current IP address of a host with the port of a service.
func (n *Network) AddrOf(host, service string) string {
	h := &n.addresses
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ipOf(host) + ":" + service
}

// HostOf returns the host and the port for an address. It returns ErrRefused if no host has this IP address any more.
func (n *Network) HostOf(addr string) (host, service string, err error) {
	h := &n.addresses
	ip, service, err := net.SplitHostPort(addr)
	if err != nil {
		return "", "", fmt.Errorf("address %q: %w", addr, err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for host, at := range h.changedIPs {
		if at == ip {
			return host, service, nil
		}
	}
	host = "n" + ip[strings.LastIndexByte(ip, '.')+1:]
	if h.ipOf(host) != ip {
		return "", "", fmt.Errorf("%w: nobody is at %s", ErrRefused, addr)
	}
	return host, service, nil
}

// Move changes the addresses of stopped hosts. If swap is true, each host gets the old address of the next one.
// Otherwise, each host gets a new address that no host has used before.
func (n *Network) Move(hosts []string, swap bool) {
	h := &n.addresses
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.changedIPs == nil {
		h.changedIPs = map[string]string{}
	}
	h.moves++
	next := map[string]string{}
	for i, host := range hosts {
		next[host] = fmt.Sprintf("10.%d.0.%s", h.moves, host[1:])
		if swap {
			next[host] = h.ipOf(hosts[(i+1)%len(hosts)])
		}
	}
	maps.Copy(h.changedIPs, next)
}
