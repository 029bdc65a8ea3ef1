// Package configcheck contains the error for an invalid field of cluster.Config, and checks that several packages share.
package configcheck

import (
	"fmt"
	"net"
	"time"
)

// Error describes an invalid setting.
type Error struct {
	// Field is the name of the setting in cluster.Config.
	Field string
	// Got is the invalid value.
	Got string
	// Want describes the valid values. It refers to other settings by their names in cluster.Config.
	Want string
}

// Error implements error.
func (e *Error) Error() string {
	return fmt.Sprintf("cluster setting %s is %q: %s", e.Field, e.Got, e.Want)
}

// Invalid returns an [Error] for a setting.
func Invalid(field string, got any, want string) error {
	return &Error{Field: field, Got: fmt.Sprint(got), Want: want}
}

// CheckDuration returns an error if a duration is shorter than 10 ms. Nodes can't keep such short times reliably.
func CheckDuration(field string, got time.Duration) error {
	if got < 10*time.Millisecond {
		return Invalid(field, got, "must be 10ms or more")
	}
	return nil
}

// Address is an address that a node listens on. Advertise is the address that other nodes use, or "" if it is the same.
type Address struct {
	Field, Listen             string
	AdvertiseField, Advertise string
}

// Check returns an error if an address isn't host:port, or if other nodes can't connect to it.
func (a Address) Check() error {
	if _, _, err := net.SplitHostPort(a.Listen); err != nil {
		return Invalid(a.Field, a.Listen, "must be host:port")
	}
	reach := a.Advertise
	if reach == "" {
		reach = a.Listen
	}
	host, _, err := net.SplitHostPort(reach)
	if err != nil {
		return Invalid(a.AdvertiseField, reach, "must be host:port")
	}
	if IsUnspecified(host) {
		return Invalid(a.AdvertiseField, a.Advertise, fmt.Sprintf("other nodes cannot connect to %q: use an address of this machine", reach))
	}
	return nil
}

// IsUnspecified reports whether a port at this host accepts connections on all addresses of the machine.
func IsUnspecified(host string) bool {
	return host == "" || net.ParseIP(host).IsUnspecified()
}
