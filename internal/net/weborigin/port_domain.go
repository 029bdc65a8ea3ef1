package weborigin

import (
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// PortDomain is the domain under which each port of a key has a host name, and so an origin of its own. The zero value has no hosts.
type PortDomain string

const (
	// labelLength is the number of characters before the domain. They encode 160 bits.
	labelLength  = 32
	maxHostBytes = 253
)

// The last part begins with a letter, because browsers read other names as IP addresses.
var domainPattern = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// ErrInvalidDomain describes the allowed form of a [PortDomain].
var ErrInvalidDomain = errors.New("must be a domain name of up to 220 bytes without a scheme, a wildcard or a port, such as example-ports.com")

// ParsePortDomain checks a domain name, and converts it to lower case.
func ParsePortDomain(name string) (PortDomain, error) {
	name = strings.ToLower(name)
	if labelLength+len(".")+len(name) > maxHostBytes || !domainPattern.MatchString(name) {
		return "", ErrInvalidDomain
	}
	return PortDomain(name), nil
}

// PortLabel returns the first part of the host name of a port. It is a hash, because a key can have any text and a host name can't.
// Browsers store a page's data under this name, so the result must never change.
func PortLabel(tenant, class, key, port string) string {
	hash := sha256.New()
	for _, part := range []string{tenant, class, key, port} {
		_, _ = fmt.Fprintf(hash, "%d:%s", len(part), part)
	}
	return strings.ToLower(base32.StdEncoding.EncodeToString(hash.Sum(nil))[:labelLength])
}

// Label returns the part before the domain, if address is under the domain. address is the value of a header Host or Origin.
func (d PortDomain) Label(address string) (label string, isUnder bool) {
	if d == "" {
		return "", false
	}
	if _, host, hasScheme := strings.Cut(address, "://"); hasScheme {
		address = host
	}
	host, _, _ := strings.Cut(address, ":")
	label, isUnder = strings.CutSuffix(strings.TrimSuffix(strings.ToLower(host), "."), "."+string(d))
	if !isUnder {
		return "", false
	}
	return label, true
}

// Contains reports whether a host or an origin is under the domain.
func (d PortDomain) Contains(address string) bool {
	_, isUnder := d.Label(address)
	return isUnder
}

// CanBePort is like Contains, but ignores names that [PortLabel] can't return, such as dashboard.localhost.
func (d PortDomain) CanBePort(address string) bool {
	label, _ := d.Label(address)
	return len(label) == labelLength
}

// IsLocal reports whether browsers treat the hosts under the domain as secure without TLS.
func (d PortDomain) IsLocal() bool { return strings.HasSuffix("."+string(d), ".localhost") }
