package rest_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	inTab   = "Sec-Fetch-Site: cross-site|Sec-Fetch-Dest: document"
	inFrame = "Sec-Fetch-Site: cross-site|Sec-Fetch-Dest: iframe"
)

// openPage opens a new URL with headers that are separated by |. It returns the origin, and the header Cookie of later requests.
func (b *portsCluster) openPage(headers string) (origin, cookies string) {
	origin, ticket := b.createURL("")
	pairs := []string{"Cookie: app=1"}
	for _, c := range b.visit(http.MethodGet, origin+"/?limpet-ticket="+ticket, strings.Split(headers, "|")...).Result().Cookies() {
		if !strings.HasPrefix(c.Name, "__Host-limpet") || !c.HttpOnly || !c.Partitioned {
			b.t.Errorf("got the cookie %v", c)
		}
		pairs = append(pairs, c.Name+"="+c.Value)
	}
	return origin, strings.Join(pairs, "; ")
}

// editAnswer returns the headers that a page gets for a header of its server. The page was opened as by openPage.
func (b *portsCluster) editAnswer(opening, name, value string) http.Header {
	origin, cookies := b.openPage(opening)
	wantHTTPStatus(b.t, opening, b.visit(http.MethodGet, origin+"/", "Sec-Fetch-Site: same-origin", cookies), forwarded)
	h := http.Header{name: {value}}
	b.to.EditAnswer(h)
	return h
}

func TestServersCookiesSuitTheTabOrTheFrame(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		const forFrames = "; Secure; SameSite=None; Partitioned"
		for _, c := range []struct{ sent, tab, frame string }{
			{"a=1", "a=1", "a=1"},
			{`a={"b": "ü"}; HttpOnly; Priority=High`, `a={"b": "ü"}; HttpOnly; Priority=High`, `a={"b": "ü"}; HttpOnly; Priority=High`},
			{"a=; Max-Age=0; Path=/b; samesite=Lax", "a=; Max-Age=0; Path=/b; samesite=Lax", "a=; Max-Age=0; Path=/b"},
			{"__Host-a=1;Secure;Path=/;SameSite=Strict", "__Host-a=1;Secure;Path=/;SameSite=Strict", "__Host-a=1;Path=/"},
			{"a=1; SameSite = none; Secure; Partitioned", "a=1; SameSite=Lax; Secure; Partitioned", "a=1"},
			{"a=1; Domain=127.0.0.1; Path=/", "a=1; Path=/", "a=1; Path=/"},
			{"a=1; domain=localhost;\tDOMAIN = .ports.test", "a=1", "a=1"},
			{"domain=1; Path=/secure", "domain=1; Path=/secure", "domain=1; Path=/secure"},
		} {
			for opening, want := range map[string]string{inTab: c.tab, inFrame: c.frame + forFrames} {
				if got := b.editAnswer(opening, "Set-Cookie", c.sent).Get("Set-Cookie"); got != want {
					t.Errorf("%s: %s becomes %s, want %s", opening, c.sent, got, want)
				}
			}
		}
		for opening, isFramed := range map[string]bool{
			"Sec-Fetch-Site: same-site|Sec-Fetch-Dest: iframe":                                 false,
			"Sec-Fetch-Site: none|Sec-Fetch-Dest: document":                                    false,
			"Referer: " + pageOrigin:                                                           false, // a browser without Sec-Fetch-Site keeps the protection of SameSite
			"Sec-Fetch-Site: same-origin|Sec-Fetch-Dest: iframe|Cookie: __Host-limpet-frame=1": true,
		} {
			if got := b.editAnswer(opening, "Set-Cookie", "a=1").Get("Set-Cookie"); (got != "a=1") != isFramed {
				t.Errorf("%s: got the cookie %s", opening, got)
			}
		}
	})
}

func TestOtherPagesCannotUseTheCookiesOfAFrame(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		origin, cookies := b.openPage(inFrame)
		otherKey, _ := b.createURL(`"key":"b"`)
		otherPort, _ := b.createURL(`"port":"api"`)
		causes := []string{"Sec-Fetch-Site: same-site", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Site: same-origin|Sec-Fetch-Site: cross-site"}
		for _, other := range []string{otherKey, otherPort, pageOrigin, "null"} {
			causes = append(causes, "Origin: "+other, "Sec-Fetch-Site: none|Origin: "+other, "Sec-Fetch-Site: cross-site|Origin: "+other)
		}
		for _, cause := range causes {
			for _, kind := range []string{"Sec-Fetch-Mode: navigate", "Sec-Fetch-Mode: no-cors", "Upgrade: websocket", "Access-Control-Request-Method: PUT"} {
				for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodOptions} {
					wantHTTPStatus(t, method+" "+cause+" "+kind, b.visit(method, origin+"/", append(strings.Split(cause, "|"), kind, cookies)...), 403)
				}
			}
		}
	})
}

func TestOnlyTheNodeDecidesWhoCanFrameAPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		if h := b.editAnswer(inFrame, "X-Frame-Options", "DENY"); len(h) > 0 {
			t.Errorf("got the headers %v", h)
		}
		for sent, want := range map[string]string{
			"frame-ancestors 'self'; report-uri /r":                          " report-uri /r",
			"default-src 'self';Frame-Ancestors\t*;img-src /frame-ancestors": "default-src 'self';img-src /frame-ancestors",
			"frame-ancestors 'none', script-src 'self'; frame-ancestors":     ", script-src 'self'",
		} {
			if got := b.editAnswer(inFrame, "Content-Security-Policy", sent)["Content-Security-Policy"]; !slices.Equal(got, []string{want}) {
				t.Errorf("%s becomes %q", sent, got)
			}
		}
	})
}
