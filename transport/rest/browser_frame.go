package rest

import (
	"net/http"
	"slices"
	"strings"
)

// This file edits the answers of a page's server, so that the page works in another site's iframe as it does in a tab.
//
// In such a frame, browsers keep only cookies with SameSite=None, and many only partitioned ones. So the node adds these attributes
// there. SameSite no longer protects these cookies, but isFromOwnPage is stricter: it refuses even links and requests of the same site.
//
// In a tab, cookies stay unpartitioned. Otherwise the page's scripts couldn't replace or delete them, and would create a second
// cookie of the same name. The requests of a frame look like a tab's, so the node marks the frame's partition when the frame opens.

// frameCookie marks a partition that belongs to another site. A browser without Sec-Fetch-Site never gets it, because isFromOwnPage
// can't recognize all requests of other pages in such a browser.
const frameCookie = pageCookie + "-frame"

func opensFrameOfOtherSite(r *http.Request) bool {
	return r.Header.Get("Sec-Fetch-Site") == "cross-site" && r.Header.Get("Sec-Fetch-Dest") != "document"
}

func hasFrameCookie(r *http.Request) bool {
	_, err := r.Cookie(frameCookie)
	return err == nil
}

// editPageAnswer adapts a server's cookies and its rules for frames. It removes the headers with which a server could learn the ticket
// in a later URL, or weaken the node's headers.
func editPageAnswer(h http.Header, isFramed bool) {
	h.Del("No-Vary-Search") // the browser would show a cached page of the server under the URL with the ticket
	h.Del("Nel")            // the browser would report all URLs of the host to an address of the server's choice
	h.Del("Alt-Svc")        // the browser would send later requests to another address
	h.Del("Cross-Origin-Resource-Policy")

	// The node's own policy lists the pages that can frame this one. Frameworks forbid all other sites by default.
	h.Del("X-Frame-Options")
	for i, policies := range h["Content-Security-Policy"] {
		h["Content-Security-Policy"][i] = removeFrameAncestors(policies)
	}
	for i, cookie := range h["Set-Cookie"] {
		h["Set-Cookie"][i] = adaptCookie(cookie, isFramed)
	}
}

// removeFrameAncestors returns a value of Content-Security-Policy without the directive frame-ancestors.
func removeFrameAncestors(value string) string {
	policies := strings.Split(value, ",")
	for i, policy := range policies {
		policies[i] = strings.Join(slices.DeleteFunc(strings.Split(policy, ";"), func(directive string) bool {
			words := strings.Fields(directive)
			return len(words) > 0 && strings.EqualFold(words[0], "frame-ancestors")
		}), ";")
	}
	return strings.Join(policies, ",")
}

// adaptCookie returns a value of Set-Cookie that the browser keeps for this host only, and for either the frame or the tab. It edits the
// text, because [http.ParseSetCookie] refuses values that browsers accept, and drops unknown attributes.
func adaptCookie(cookie string, isFramed bool) string {
	parts := strings.Split(cookie, ";")
	kept := parts[:1]
	for _, attribute := range parts[1:] {
		name, value, _ := strings.Cut(strings.ToLower(attribute), "=")
		switch name = strings.TrimSpace(name); {
		case name == "domain": // browsers would refuse the local address, and send a cookie for port-domain to all keys
		case isFramed && (name == "samesite" || name == "secure" || name == "partitioned"):
		case name == "samesite" && strings.TrimSpace(value) == "none": // a frame would get this cookie beside its own
			kept = append(kept, " SameSite=Lax")
		default:
			kept = append(kept, attribute)
		}
	}
	if isFramed {
		kept = append(kept, " Secure; SameSite=None; Partitioned")
	}
	return strings.Join(kept, ";")
}
