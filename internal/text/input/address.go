package input

import (
	"net"
	"net/netip"
	"strings"
)

// NormalizeAddress returns an address in the format that [net.SplitHostPort] and URLs need: with brackets for
// IPv6, and without brackets for IPv4. Kubernetes manifests join $(POD_IP) and a port with a colon,
// even if the address is IPv6. So the text after the last colon is always the port. NormalizeAddress returns
// other texts unchanged.
func NormalizeAddress(address string) string {
	at := strings.LastIndexByte(address, ':')
	if at < 0 {
		return address
	}
	host, port := address[:at], address[at+1:]
	ip, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]"))
	if err != nil || strings.HasPrefix(host, "[") != strings.HasSuffix(host, "]") {
		return address
	}
	return net.JoinHostPort(ip.String(), port)
}
