package netlimit

import (
	"net"
	"net/netip"
)

// Site returns the part of an address that a caller can't easily change: a complete IPv4 address, or the first 64 bits
// of an IPv6 address, because a single host often has such a network for itself. All other addresses count as one site.
func Site(addr net.Addr) netip.Prefix {
	const network = 64
	from, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return netip.Prefix{}
	}
	ip := from.Addr().Unmap().WithZone("")
	if ip.Is4() {
		return netip.PrefixFrom(ip, ip.BitLen())
	}
	return netip.PrefixFrom(ip, network).Masked()
}
