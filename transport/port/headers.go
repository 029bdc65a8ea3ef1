package port

import (
	"encoding/base64"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/transport/auth"
)

// The server is a stranger's code, and the caller may be a stranger too. The server must get no credential of Limpet, and must be
// able to trust the headers that the node sets. Its answers must not act on an origin that it shares with the API or with other keys.

const (
	// UserHeader contains the user of the caller's ticket.
	UserHeader = "Limpet-User"
	// sandboxPolicy puts a document into an origin of its own, without scripts, forms or further requests.
	sandboxPolicy = "sandbox; default-src 'none'"
)

// rewriteRequest turns the copy out of the caller's request into the request for the server.
func rewriteRequest(out, in *http.Request, to *Request, server serverAddress) {
	out.Trailer = nil // trailers could repeat any header that is removed here
	*out.URL = url.URL{Opaque: to.Path, RawQuery: in.URL.RawQuery, ForceQuery: in.URL.ForceQuery}
	if strings.HasPrefix(to.Path, "//") { // as an opaque part, it would get a scheme
		out.URL.Opaque, out.URL.RawPath = "", to.Path
		out.URL.Path, _ = url.PathUnescape(to.Path)
	}
	h := out.Header
	for name := range h {
		if isReservedForNode(name) {
			delete(h, name)
		}
	}
	delete(h, "Expect") // the node answers it
	// Other protocols, such as h2c, would carry further requests past these rules.
	if upgrade := h["Upgrade"]; upgrade != nil && (!strings.EqualFold(upgrade[0], "websocket") || in.ContentLength != 0) {
		delete(h, "Upgrade")
		delete(h, "Connection")
	}
	if to.IsPage {
		editValues(h, "Authorization", removeOwnCredential)
		editValues(h, "Cookie", removeOwnCookies)
	} else {
		delete(h, "Authorization")
		delete(h, "Cookie")
	}
	editValues(h, "Referer", func(referer string) string { return removeTickets(referer, to.IsPage) })
	if !server.isPublic && to.OwnOrigin != "" {
		replaceOrigin(h, to.OwnOrigin, "http://"+server.local)
	}

	seen := server.seenOrigin(in, to)
	out.Host = seen.Host
	caller, _, _ := net.SplitHostPort(in.RemoteAddr)
	names := [...]string{"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Forwarded-Port", "X-Forwarded-Prefix", UserHeader}
	values := []string{caller, seen.Host, seen.Scheme, portOf(&seen), to.Prefix, escapeUser(to.User)}
	for i, name := range names {
		if values[i] != "" {
			h[name] = values[i : i+1 : i+1]
		}
	}
}

// isReservedForNode reports whether a header of a request is for the node, or only the node may set it.
func isReservedForNode(name string) bool {
	for _, prefix := range [...]string{"limpet-", "x-forwarded-"} {
		if hasNamePrefix(name, prefix) {
			return true
		}
	}
	// Proxies before the node add some of these, from which a server would learn a second scheme or host.
	for _, whole := range [...]string{"forwarded", "x-real-ip", "x-scheme", "x-url-scheme", "x-original-host", "front-end-https", "proxy-authorization"} {
		if len(name) == len(whole) && hasNamePrefix(name, whole) {
			return true
		}
	}
	return false
}

// hasNamePrefix reports whether a name begins with a prefix in lower case. It ignores the case of the name, and accepts underscores and
// dots for hyphens, because CGI, WSGI and PHP don't tell them apart.
func hasNamePrefix(name, prefix string) bool {
	if len(name) < len(prefix) {
		return false
	}
	for i := range len(prefix) {
		c := name[i]
		switch {
		case c == '_' || c == '.':
			c = '-'
		case 'A' <= c && c <= 'Z':
			c += 'a' - 'A'
		}
		if c != prefix[i] {
			return false
		}
	}
	return true
}

// editValues replaces each value of a header by the result of edit, and removes the values that become empty.
func editValues(h http.Header, name string, edit func(string) string) {
	values, ok := h[name]
	if !ok {
		return
	}
	kept := values[:0]
	for _, value := range values {
		if value = edit(value); value != "" {
			kept = append(kept, value)
		}
	}
	if h[name] = kept; len(kept) == 0 {
		delete(h, name)
	}
}

// removeOwnCredential returns the value of the header Authorization, or "" if it contains a token or a ticket of Limpet.
func removeOwnCredential(value string) string {
	words := strings.Fields(value)
	if len(words) == 2 && strings.EqualFold(words[0], "basic") {
		decoded, _ := base64.StdEncoding.DecodeString(words[1])
		words = strings.SplitN(string(decoded), ":", 2)
	}
	if slices.ContainsFunc(words, auth.LooksLikeCredential) {
		return ""
	}
	return value
}

// isOwnCookie reports whether a cookie, written as NAME=VALUE, belongs to Limpet. A cookie with an empty name counts by its value,
// because browsers send only that.
func isOwnCookie(cookie string) bool {
	cookie = strings.TrimLeft(cookie, " \t=")
	return hasNamePrefix(cookie, "limpet-") || hasNamePrefix(cookie, "--host-limpet")
}

func removeOwnCookies(value string) string {
	return strings.TrimSpace(strings.Join(slices.DeleteFunc(strings.Split(value, ";"), isOwnCookie), ";"))
}

// removeTickets returns a URL without the parameters that can contain a ticket. A page can use the name ticket for its own purposes.
func removeTickets(address string, isPage bool) string {
	base, query, hasQuery := strings.Cut(address, "?")
	if !hasQuery {
		return address
	}
	kept := slices.DeleteFunc(strings.Split(query, "&"), func(parameter string) bool {
		name, value, _ := strings.Cut(parameter, "=")
		name, _ = url.QueryUnescape(name)
		return name == "limpet-ticket" || (name == "ticket" && !isPage) || auth.LooksLikeCredential(value)
	})
	if len(kept) == 0 {
		return base
	}
	return base + "?" + strings.Join(kept, "&")
}

// escapeUser escapes the bytes of a name that aren't visible ASCII, and percent signs, as in a URL.
func escapeUser(user string) string {
	const hex = "0123456789ABCDEF"
	needsEscape := func(r rune) bool { return r <= ' ' || r > '~' || r == '%' }
	if !strings.ContainsFunc(user, needsEscape) {
		return user
	}
	var out []byte
	for _, c := range []byte(user) {
		if needsEscape(rune(c)) {
			out = append(out, '%', hex[c>>4], hex[c&0xf])
		} else {
			out = append(out, c)
		}
	}
	return string(out)
}

// actsOnOrigin reports whether a header of an answer has effects beyond this answer, on the origin or on its other paths.
func actsOnOrigin(name string) bool {
	switch name {
	case "Set-Cookie", "Set-Cookie2", "Set-Login", "Clear-Site-Data", "Service-Worker-Allowed", "Strict-Transport-Security", "Alt-Svc",
		"Nel", "Report-To", "Reporting-Endpoints", "Www-Authenticate", "Refresh", "Accept-Ch", "Critical-Ch", "Expect-Ct", "Public-Key-Pins",
		"Origin-Agent-Cluster", "Origin-Trial", "Use-As-Dictionary", "Speculation-Rules", "Timing-Allow-Origin", "Cross-Origin-Resource-Policy",
		"Content-Security-Policy", "Content-Security-Policy-Report-Only", "X-Content-Type-Options",
		"Sec-Session-Registration", "Secure-Session-Registration":
		return true
	}
	return strings.HasPrefix(name, "Access-Control-")
}

// commandsProxy reports whether a header of an answer makes a proxy before the node serve other files or paths.
func commandsProxy(name string) bool {
	return name == "X-Sendfile" || name == "X-Lighttpd-Send-File" || (strings.HasPrefix(name, "X-Accel-") && name != "X-Accel-Buffering")
}

// filterAnswer removes the headers or trailers that a server may not send.
func filterAnswer(h http.Header, to *Request) {
	for name := range h {
		if hasNamePrefix(name, "limpet-") || commandsProxy(name) || (!to.IsPage && actsOnOrigin(name)) {
			delete(h, name)
		}
	}
	if to.IsPage {
		editValues(h, "Set-Cookie", func(cookie string) string {
			if isOwnCookie(cookie) {
				return ""
			}
			return cookie
		})
		editValues(h, "Clear-Site-Data", keepCookies)
	}
}

// keepCookies returns a value of Clear-Site-Data that leaves cookies alone. Browsers would clear them for all hosts of the domain.
func keepCookies(value string) string {
	kinds := slices.DeleteFunc(strings.Split(value, ","), func(kind string) bool {
		return strings.Contains(strings.ToLower(kind), "cookies") || strings.Contains(kind, "*")
	})
	return strings.TrimSpace(strings.Join(kinds, ","))
}

// sandboxAnswer keeps an answer on a shared origin from running as a page or as a script. The dashboard accepts all scripts of its
// origin, but with nosniff, browsers run only those that have a script's type.
func sandboxAnswer(h http.Header) {
	h["Content-Security-Policy"] = []string{sandboxPolicy}
	h["X-Content-Type-Options"] = []string{"nosniff"}
	for _, value := range h["Content-Type"] {
		value = strings.ToLower(value)
		for _, language := range [...]string{"javascript", "ecmascript", "jscript", "livescript"} {
			if strings.Contains(value, language) {
				h["Content-Type"] = []string{"text/plain; charset=utf-8"}
				return
			}
		}
	}
}
