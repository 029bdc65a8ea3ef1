// Package weborigin decides whether the origin of a web page is in a list, and names the origins of ports.
package weborigin

import (
	"errors"
	"regexp"
	"slices"
	"strings"
)

// List contains the allowed origins. The zero value allows none.
type List struct {
	patterns []*regexp.Regexp
	sources  []string
}

// originPattern has groups for the scheme, a wildcard for subdomains, the host and the port.
var originPattern = regexp.MustCompile(`^([a-z][a-z0-9+.-]*)://(\*\.)?([a-z0-9_-]+(?:\.[a-z0-9_-]+)*|\[[0-9a-f:]+\])(?::([1-9]\d{0,4}|\*))?/?$`)

// ErrInvalid describes the allowed forms of an origin.
var ErrInvalid = errors.New("must be an origin without a path, such as https://example.com, https://*.example.com or http://localhost:*, or * for all")

// Add allows an origin. It can have a * for all subdomains or all ports, or be only a *.
func (l *List) Add(origin string) error {
	origin = strings.ToLower(strings.TrimSpace(origin))
	if origin == "*" {
		l.patterns = append(l.patterns, regexp.MustCompile(`^[!-~]+$`))
		l.sources = append(l.sources, origin)
		return nil
	}
	parts := originPattern.FindStringSubmatch(origin)
	if parts == nil {
		return ErrInvalid
	}
	scheme, subdomains, host, port := parts[1], parts[2], parts[3], parts[4]
	if !strings.ContainsAny(host, "[_") {
		l.sources = append(l.sources, strings.TrimSuffix(origin, "/"))
	}
	if subdomains != "" {
		subdomains = `(?:[a-z0-9_-]+\.)+`
	}
	switch {
	case port == "*":
		port = `(?::\d+)?`
	case port == "", scheme == "http" && port == "80", scheme == "https" && port == "443": // browsers leave these ports out
		port = ""
	default:
		port = ":" + port
	}
	l.patterns = append(l.patterns, regexp.MustCompile("^"+regexp.QuoteMeta(scheme)+"://"+subdomains+regexp.QuoteMeta(host)+port+"$"))
	return nil
}

// PolicySources returns the origins as sources for a Content-Security-Policy. It omits IPv6 addresses and names with an underscore,
// which a policy can't contain.
func (l *List) PolicySources() []string { return l.sources }

// Allows reports whether the value of a header Origin is in the list.
func (l *List) Allows(origin string) bool {
	const maxLength = 300 // a host name has at most 253 bytes
	return len(origin) <= maxLength && slices.ContainsFunc(l.patterns, func(p *regexp.Regexp) bool { return p.MatchString(origin) })
}
