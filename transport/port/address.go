package port

import (
	"cmp"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// A server sees one address in all headers of a request. Frameworks compare Origin with Host or with X-Forwarded-Host and -Proto,
// and refuse a form if they differ.
//
// By default, this address is http://127.0.0.1:NUMBER, as if the browser ran on the server's machine. Its scheme is http also for a
// caller with TLS, because only some servers believe X-Forwarded-Proto. A port can choose the caller's address instead.
//
// In the headers of an answer, the server's address becomes the caller's again. Bodies and queries never change. So the local address
// in /login?next=http://127.0.0.1:NUMBER/ returns to the server, passes its check of the host, and is mapped in the next redirect.

// serverAddress describes how a server is addressed.
type serverAddress struct {
	local    string // host and TCP port on the server's machine
	isPublic bool   // whether the server sees the caller's address instead
}

func newServerAddress(status *limpetv1.PortStatus) serverAddress {
	return serverAddress{local: "127.0.0.1:" + strconv.Itoa(int(status.GetNumber())), isPublic: status.GetHasPublicAddress()}
}

// seenOrigin returns the scheme and the host that the server sees in the request r.
func (s serverAddress) seenOrigin(r *http.Request, to *Request) url.URL {
	if s.isPublic {
		return publicOrigin(r, to)
	}
	return url.URL{Scheme: "http", Host: s.local}
}

// publicOrigin returns the scheme and the host under which the caller reaches the port.
func publicOrigin(r *http.Request, to *Request) url.URL {
	if scheme, host, ok := strings.Cut(to.OwnOrigin, "://"); ok {
		return url.URL{Scheme: scheme, Host: host}
	}
	scheme := "http"
	if r.TLS != nil {
		scheme = "https"
	}
	return url.URL{Scheme: cmp.Or(to.Scheme, scheme), Host: r.Host}
}

// portOf returns the TCP port of u, or the default port of its scheme.
func portOf(u *url.URL) string {
	if u.Scheme == "https" {
		return cmp.Or(u.Port(), "443")
	}
	return cmp.Or(u.Port(), "80")
}

// replaceOrigin changes each header whose value is a URL at the origin from, such as Origin, Referer, Destination and HX-Current-URL.
func replaceOrigin(h http.Header, from, to string) {
	for _, values := range h {
		for i, value := range values {
			if rest, ok := cutPathPrefix(value, from); ok {
				values[i] = to + rest
			}
		}
	}
}

// urlPattern finds the URLs with a host in the value of a header. A URL begins the value, follows the delay of Refresh, or follows a
// delimiter as in Link, Content-Security-Policy and JSON. The groups are the text before it, its scheme, its host with the port, and
// the rest up to the next delimiter, so that a URL in the query of another one is no match.
var urlPattern = regexp.MustCompile(`(?i)(^|^[\d.]+\s*[;,]\s*url\s*=|[\s<"'])(https?:|wss?:|)//(?:[^/\\?#\s<>"']*@)?([\w.:\[\]-]+)([^\s<>"']*)`)

// isOwn reports whether a host with an optional port, from a URL in an answer, means the server itself.
func (s serverAddress) isOwn(host string, r *http.Request, to *Request) bool {
	target, public := url.URL{Host: strings.ToLower(host)}, publicOrigin(r, to)
	name := strings.TrimSuffix(target.Hostname(), ".")
	hasOwnNumber := "127.0.0.1:"+target.Port() == s.local
	if ip, _ := netip.ParseAddr(name); hasOwnNumber && (name == "localhost" || ip.IsLoopback() || ip.IsUnspecified()) {
		return true
	}
	if !strings.EqualFold(name, public.Hostname()) {
		return false
	}
	// Servers combine the public name with the wrong scheme, or with their own number. Only a page has all of this name to itself.
	return to.IsPage || (s.isPublic && (hasOwnNumber || cmp.Or(target.Port(), portOf(&public)) == portOf(&public)))
}

// mapURLs converts the server's own URLs in the value of a header to URLs for the caller. Under a prefix, they become paths, because
// a proxy can hide the caller's scheme from the node. It stops converting when the result is too large for any answer.
func (s serverAddress) mapURLs(value string, r *http.Request, to *Request) string {
	var out strings.Builder
	copied := 0
	for _, at := range urlPattern.FindAllStringSubmatchIndex(value, -1) {
		if out.Len() > maxAnswerHeaderBytes {
			break
		}
		scheme, host, rest := value[at[4]:at[5]], value[at[6]:at[7]], value[at[8]:at[9]]
		if hostEnds := rest == "" || strings.ContainsAny(rest[:1], "/?#;,"); !hostEnds || !s.isOwn(host, r, to) {
			continue
		}
		out.WriteString(value[copied:at[4]])
		copied = at[1]
		switch {
		case !to.IsPage:
			out.WriteString(addPrefix("/"+strings.TrimPrefix(rest, "/"), to.Prefix))
		case strings.HasPrefix(strings.ToLower(scheme), "ws"):
			out.WriteString("ws" + strings.TrimPrefix(to.OwnOrigin, "http") + rest)
		default:
			out.WriteString(to.OwnOrigin + rest)
		}
	}
	return out.String() + value[copied:]
}

// addPrefix puts prefix before a path that begins with a slash, unless the server has done that with X-Forwarded-Prefix.
func addPrefix(rootPath, prefix string) string {
	if _, hasPrefix := cutPathPrefix(rootPath, prefix); hasPrefix {
		return rootPath
	}
	return prefix + rootPath
}

var (
	errLocationOutside = errors.New("its header Location leads to a path of the node outside of this port")
	errNeedsHTTPS      = errors.New(`it redirects to the same URL with HTTPS; turn that off, or give the port the address "public" and call it over HTTPS`)
)

// mapAnswer converts the server's own addresses in the headers of its answer to r. After an error, the caller must not get the answer.
func mapAnswer(h http.Header, r *http.Request, to *Request, server serverAddress) error {
	if server.insistsOnHTTPS(h, r, to) {
		return errNeedsHTTPS
	}
	size := 0 // the caller's address can be many times as long as the server's
	for name, values := range h {
		for i, value := range values {
			if name == "Set-Cookie" || !strings.Contains(value, "//") { // a cookie's value returns to the server, and can be signed
				continue
			}
			values[i] = server.mapURLs(value, r, to)
			if size += len(values[i]); size > maxAnswerHeaderBytes {
				return errHeadersTooLarge
			}
		}
	}
	if to.IsPage {
		return nil
	}
	for i, location := range h["Location"] {
		var err error
		if h["Location"][i], err = confineLocation(location, r, to); err != nil {
			return err
		}
	}
	return nil
}

// insistsOnHTTPS reports whether an answer only sends the caller to the same URL with HTTPS. Mapped back, it would be an endless loop.
func (s serverAddress) insistsOnHTTPS(h http.Header, r *http.Request, to *Request) bool {
	target, isHTTPS := strings.CutPrefix(h.Get("Location"), "https://")
	if !isHTTPS || r.Method != http.MethodGet || h["Set-Cookie"] != nil {
		return false
	}
	seen := s.seenOrigin(r, to)
	requested := strings.TrimSuffix(to.Path+"?"+r.URL.RawQuery, "?")
	return seen.Scheme == "http" && (target == seen.Host+requested || target == seen.Host+to.Prefix+requested)
}

// confineLocation moves a Location under the prefix, and returns an error for an address at the node outside of the prefix. Clients
// follow a redirect to the same host with their token, so the server could make them call the API.
func confineLocation(location string, r *http.Request, to *Request) (string, error) {
	isRootPath := strings.HasPrefix(location, "/") && !strings.HasPrefix(location, "//")
	if isRootPath {
		location = addPrefix(location, to.Prefix)
	}
	// If the caller's path ends with the port's name, a relative path would replace that name.
	if u, err := url.Parse(location); err == nil && !u.IsAbs() && u.Host == "" && u.Path != "" && !isRootPath && !strings.HasSuffix(RawPath(r.URL), to.Path) {
		location = to.Prefix + "/" + location
	}
	// Browsers take backslashes for slashes, and escaped dots for dots. Other clients don't.
	asBrowser := strings.NewReplacer(`\`, "/", "%2e", ".", "%2E", ".").Replace
	if leavesPrefix(location, r.Host, to.Prefix, to.Path) || leavesPrefix(asBrowser(location), r.Host, asBrowser(to.Prefix), asBrowser(to.Path)) {
		return "", errLocationOutside
	}
	return location, nil
}

// cutPathPrefix is like [strings.CutPrefix], but the prefix must end with a whole segment of the path.
func cutPathPrefix(address, prefix string) (rest string, hasPrefix bool) {
	rest, hasPrefix = strings.CutPrefix(address, prefix)
	return rest, hasPrefix && (rest == "" || strings.ContainsAny(rest[:1], "/?#"))
}

// leavesPrefix reports whether a Location can lead from the path prefix+current at host to a path of this host outside of prefix.
// A path that leaves and returns counts too, because clients differ in how they clean paths.
func leavesPrefix(location, host, prefix, current string) bool {
	target, err := url.Parse(location)
	if err != nil || (target.Host == "" && (target.Scheme == "http" || target.Scheme == "https")) {
		return true
	}
	node := &url.URL{Host: host}
	isOtherHost := target.Host != "" && !strings.EqualFold(strings.TrimSuffix(target.Hostname(), "."), strings.TrimSuffix(node.Hostname(), "."))
	isOtherPort := target.Port() != "" && node.Port() != "" && strings.TrimLeft(target.Port(), "0") != node.Port()
	if isOtherHost || isOtherPort || (target.Host == "" && target.Scheme != "") {
		return false
	}
	reached := RawPath(target)
	if target.Host == "" && !strings.HasPrefix(reached, "/") {
		if reached != "" {
			current = current[:strings.LastIndex(current, "/")+1]
		}
		reached = prefix + current + reached
	}
	rest, hasPrefix := cutPathPrefix(reached, prefix)
	return !hasPrefix || strings.HasPrefix(path.Clean("."+rest)+"/", "../")
}
