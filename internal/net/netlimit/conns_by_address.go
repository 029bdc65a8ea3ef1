package netlimit

import (
	"net"
	"net/netip"
	"slices"
	"time"
)

// ConnsByOrigin contains the unauthenticated connections to a port, grouped by origin. If there are too many, the owner
// closes the oldest one from the origin with the most connections. A caller from another origin can therefore always
// connect. The zero value is empty. It is not safe for use by multiple goroutines.
type ConnsByOrigin[From, T comparable] struct {
	byOrigin map[From][]conn[T] // the oldest first
	count    int
}

type conn[T comparable] struct {
	conn  T
	since time.Time
}

// Len returns the number of connections.
func (c *ConnsByOrigin[From, T]) Len() int { return c.count }

// CountFrom returns the number of connections from an origin.
func (c *ConnsByOrigin[From, T]) CountFrom(from From) int { return len(c.byOrigin[from]) }

// Add adds a connection.
func (c *ConnsByOrigin[From, T]) Add(from From, who T) {
	if c.byOrigin == nil {
		c.byOrigin = map[From][]conn[T]{}
	}
	c.byOrigin[from] = append(c.byOrigin[from], conn[T]{who, time.Now()})
	c.count++
}

// Remove removes a connection. It reports whether the connection was there.
func (c *ConnsByOrigin[From, T]) Remove(from From, who T) bool {
	list := c.byOrigin[from]
	i := slices.IndexFunc(list, func(s conn[T]) bool { return s.conn == who })
	if i < 0 {
		return false
	}
	c.count--
	if len(list) == 1 {
		delete(c.byOrigin, from)
		return true
	}
	c.byOrigin[from] = slices.Delete(list, i, i+1)
	return true
}

// MakeRoom checks whether there are fewer connections than the limit. If not, it removes the connection that must be
// closed to make room, and returns it.
func (c *ConnsByOrigin[From, T]) MakeRoom(limit int) (who T, removed bool) {
	if c.count < limit {
		return who, false
	}
	from := c.LargestOrigin()
	who, _ = c.Oldest(from)
	return who, c.Remove(from, who)
}

// Oldest returns the oldest connection from an origin, and when it was added.
func (c *ConnsByOrigin[From, T]) Oldest(from From) (who T, since time.Time) {
	if list := c.byOrigin[from]; len(list) > 0 {
		return list[0].conn, list[0].since
	}
	return who, since
}

// LargestOrigin returns the origin whose oldest connection must be closed next. This is the origin with the most
// connections. If several have the most, it is the one with the oldest connection.
func (c *ConnsByOrigin[From, T]) LargestOrigin() (from From) {
	var most []conn[T]
	for f, list := range c.byOrigin {
		winsTie := len(list) == len(most) && list[0].since.Before(most[0].since)
		if len(list) > len(most) || winsTie {
			from, most = f, list
		}
	}
	return from
}

// Site returns the part of an address that a caller can't easily change: a complete IPv4 address, or the first 64 bits
// of an IPv6 address, because a single host often has such a network for itself. All other addresses count as one site.
func Site(addr net.Addr) netip.Prefix {
	from, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return netip.Prefix{}
	}
	return SiteOf(from.Addr())
}

// SiteOf is like [Site], for an IP address.
func SiteOf(addr netip.Addr) netip.Prefix {
	const network = 64
	ip := addr.Unmap().WithZone("")
	if ip.Is4() {
		return netip.PrefixFrom(ip, ip.BitLen())
	}
	return netip.PrefixFrom(ip, network).Masked()
}
