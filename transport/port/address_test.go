//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/rest"
)

// inBothModes runs a test with a worker whose port has the local address, and again with the public one.
func inBothModes(t *testing.T, test func(f *fixture, w *worker, isPublic bool)) {
	t.Helper()
	for name, isPublic := range map[string]bool{"local": false, "public": true} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(f *fixture) {
				w := f.startWorker("w")
				w.hasPublicAddress.Store(isPublic)
				test(f, w, isPublic)
			})
		})
	}
}

// echoHeader makes the server answer with the header lines that the request has in X-Answer.
func (w *worker) echoHeader() {
	w.setServer(func(c *serverSide) { c.answer("", c.Header["X-Answer"]...) })
}

// mapped returns the value that the caller gets for a header of the server.
func (c *caller) mapped(target, name, value string) string {
	c.f.t.Helper()
	return c.send(http.MethodGet, target, "X-Answer: "+name+": "+value).wantOK("").Header.Get(name)
}

func TestServerSeesOneAddress(t *testing.T) {
	inBothModes(t, func(f *fixture, w *worker, isPublic bool) {
		requests := w.recordRequests()
		for _, c := range []struct {
			to             port.Request
			public, number string
		}{
			{port.Request{IsPage: true, OwnOrigin: "https://own.test"}, "https://own.test", "443"},
			{port.Request{IsPage: true, OwnOrigin: "http://own.localhost:8889"}, "http://own.localhost:8889", "8889"},
			{port.Request{OwnOrigin: "https://live.test:8443"}, "https://live.test:8443", "8443"},
		} {
			seen, number := "http://"+serverHost, "20417"
			if isPublic {
				seen, number = c.public, c.number
			}
			scheme, host, _ := strings.Cut(seen, "://")
			query := "/?next=" + c.public + "/a"
			f.callerWith(f.node.Gateway, c.to).send("GET", query, "Origin: "+c.public, "Referer: "+c.public+query, "Hx-Current-Url: "+c.public+"#a",
				"X-Other: "+c.public+".example/", "X-Forwarded-Host: forged.test", "X-Forwarded-Ssl: on").wantOK("")
			r := <-requests
			wantHeaders(f.t, r.Header, "Origin: "+seen, "Referer: "+seen+query, "Hx-Current-Url: "+seen+"#a", "X-Other: "+c.public+".example/",
				"X-Forwarded-Host: "+host, "X-Forwarded-Proto: "+scheme, "X-Forwarded-Port: "+number)
			if r.Host != host || r.RequestURI != query {
				f.t.Errorf("%s: the server got %s at %s", c.public, r.RequestURI, r.Host)
			}
		}

		host, number := serverHost, "20417"
		if isPublic {
			host, number = "node.test", "80"
		}
		f.get("/", "Origin: https://app.test").wantOK("")
		r := <-requests
		wantHeaders(f.t, r.Header, "Origin: https://app.test", "X-Forwarded-Host: "+host, "X-Forwarded-Proto: http", "X-Forwarded-Port: "+number, "X-Forwarded-Prefix: "+prefix)
		if r.Host != host {
			f.t.Errorf("with a token, the server got the host %s", r.Host)
		}
	})
}

// A proxy that ends TLS forwards plain requests, with the caller's Host.
func TestPublicSchemeAtTheHostOfServerURL(t *testing.T) {
	inBothModes(t, func(f *fixture, w *worker, isPublic bool) {
		requests, n := w.recordRequests(), f.node
		for serverURL, scheme := range map[string]string{
			"https://node.test": "https", "https://NODE.test:443/": "https", "https://node.test:8888": "http", "https://other.test": "http", "node.test": "http",
		} {
			h := rest.New(rest.Config{Backend: n, Hub: n.Hub, Verifier: n.Verifier, Metrics: n.Metrics, Ports: n.Gateway, ServerURL: serverURL})
			f.callerFor(h).send("GET", prefix, "X-Forwarded-Proto: https").wantOK("")
			if !isPublic {
				scheme = "http"
			}
			if got := (<-requests).Header.Get("X-Forwarded-Proto"); got != scheme {
				f.t.Errorf("with the server-url %s, the server sees %s, want %s", serverURL, got, scheme)
			}
		}
	})
}

func TestEachSpellingOfTheServersAddressIsMapped(t *testing.T) {
	inBothModes(t, func(f *fixture, w *worker, isPublic bool) {
		w.echoHeader()
		browser := f.callerWith(f.node.Gateway, page)
		want := func(c *caller, target, sent, want string) {
			f.t.Helper()
			if got := c.mapped(target, "Location", sent); got != want {
				f.t.Errorf("at %s, %s becomes %s, want %s", target, sent, got, want)
			}
		}
		const rest = "/login?next=http://127.0.0.1:20417/a&b=http%3A%2F%2Flocalhost%3A20417;url=//localhost:20417"
		for _, scheme := range []string{"http://", "HTTPS://", "//", "http://ada:secret@"} {
			for _, host := range []string{"127.0.0.1", "LocalHost", "localhost.", "[::1]", "[0:0:0:0:0:0:0:1]", "[::ffff:127.0.0.1]", "0.0.0.0", "[::]"} {
				want(browser, "/", scheme+host+":20417"+rest, "https://own.test"+rest)
				want(f.caller, prefix, scheme+host+":20417"+rest, prefix+rest)
			}
		}
		for _, own := range []string{"http://own.test", "http://OWN.test:443", "https://own.test:20417"} {
			want(browser, "/", own+rest, "https://own.test"+rest)
		}
		for _, other := range []string{
			"http://localhost:3000/", "http://localhost/", "http://10.0.0.1:20417/", "http://localhost.example:20417/", "http://own.test.example/",
			"http://127.0.0.1:20417@other.test/", "http://other.test/@localhost:20417/", `http://other.test\@localhost:20417/`, "ftp://localhost:20417/",
		} {
			want(browser, "/", other, other)
		}
		if isPublic {
			for _, own := range []string{"http://node.test", "https://node.test", "http://node.test:80", "http://node.test:20417", "http://node.test" + prefix} {
				want(f.caller, prefix, own+"/api/v1/cluster", prefix+"/api/v1/cluster")
			}
			f.get("/", "X-Answer: Location: http://node.test:9000/a").want(502, "SERVER_FAILED", "Location")
			f.get("/", "X-Answer: Location: http://node.test/../../b/web/").want(502, "SERVER_FAILED", "Location")
		}
	})
}

func TestServersAddressIsMappedInAllHeaders(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.echoHeader()
		browser := f.callerWith(f.node.Gateway, page)
		const local = "http://" + serverHost
		for _, line := range []string{
			"Content-Location: @/a", "Refresh: 0;url=@/a", "Refresh: 1.5; URL='@/a'", "Refresh: 3; @/a", `Link: <@/a>; rel=next,<@/b>, <https://other.test/>`,
			"Hx-Redirect: @/a", `Hx-Location: {"path":"@/a"}`, "X-Action-Redirect: @/a;push", "X-Inertia-Location: @/a", "Access-Control-Allow-Origin: @",
			`Www-Authenticate: Bearer resource_metadata="@/a"`, "Content-Security-Policy: img-src @;script-src 'self' @",
		} {
			name, value, _ := strings.Cut(line, ": ")
			if got := browser.mapped("/", name, strings.ReplaceAll(value, "@", local)); got != strings.ReplaceAll(value, "@", page.OwnOrigin) {
				t.Errorf("%s becomes %s", line, got)
			}
		}
		for _, c := range []struct{ name, sent, want string }{
			{"Content-Security-Policy", "connect-src ws://localhost:20417", "connect-src wss://own.test"},
			{"Set-Cookie", `next="` + local + `/a"`, `next="` + local + `/a"`},
		} {
			if got := browser.mapped("/", c.name, c.sent); got != c.want {
				t.Errorf("%s becomes %s", c.sent, got)
			}
		}
		if got := f.mapped(prefix, "Link", "<"+local+"/items?page=2>; rel=next"); got != "<"+prefix+"/items?page=2>; rel=next" {
			t.Errorf("under the prefix, got the link %s", got)
		}

		w.setServer(func(c *serverSide) {
			c.write("HTTP/1.1 103 Early Hints\r\nLink: <" + local + "/a.css>\r\n\r\n")
			c.answer("")
		})
		if got := f.send("GET", "/api/v1/port/shop/b/web").want(103, "", "").Header.Get("Link"); got != "</api/v1/port/shop/b/web/a.css>" {
			t.Errorf("got the early hint %s", got)
		}
	})
}

func TestMappedHeadersStayWithinTheLimit(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		for _, separator := range []string{" ", "\r\nX: "} {
			w.setServer(func(c *serverSide) { c.answer("", "X: "+strings.Repeat("//[::]:20417"+separator, 2000)) })
			f.get("/").wantOK("")
			f.send("GET", "/api/v1/port/shop/"+strings.Repeat("k", 250)+"/web").want(502, "SERVER_FAILED", "headers")
		}
	})
}

func TestRedirectToHTTPSIsNoEndlessLoop(t *testing.T) {
	inBothModes(t, func(f *fixture, w *worker, isPublic bool) {
		w.setServer(func(c *serverSide) {
			c.answer("", append(c.Header["X-Answer"], "Location: https://"+c.Host+c.Header.Get("X-Prefix")+c.RequestURI)...)
		})
		f.get("/a?b").want(502, "SERVER_FAILED", "HTTPS")
		f.get("/a", "X-Prefix: "+prefix).want(502, "SERVER_FAILED", "HTTPS")
		f.send("POST", prefix+"/a").wantOK("")

		browser := f.callerWith(f.node.Gateway, page)
		browser.send("GET", "/a", "X-Answer: Set-Cookie: visited=1").wantOK("")
		if conn := browser.send("GET", "/a"); isPublic { // the server sees HTTPS, so its redirect has another reason
			conn.wantOK("")
		} else {
			conn.want(502, "SERVER_FAILED", "")
		}
	})
}

func TestLocationIsMappedBack(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setServer(func(c *serverSide) { c.answer("", "Location: "+c.Header.Get("X-To")) })
		browser := f.callerWith(f.node.Gateway, page)
		const refused = ""
		for _, c := range []struct{ sent, underPrefix, forPage string }{
			{"http://" + serverHost + "/a?b#c", prefix + "/a?b#c", "https://own.test/a?b#c"},
			{"http://localhost:20417?b", prefix + "/?b", "https://own.test?b"},
			{"http://" + serverHost + "//a", prefix + "//a", "https://own.test//a"},
			{sent: "/login", underPrefix: prefix + "/login"},
			{sent: prefix + "/login", underPrefix: prefix + "/login"},
			{sent: prefix + "2/", underPrefix: prefix + prefix + "2/"},
			{sent: "../next", underPrefix: "../next"},
			{sent: "?page=2", underPrefix: "?page=2"},
			{sent: "http://" + serverHost + "0/", underPrefix: "http://" + serverHost + "0/"},
			{sent: "https://other.test/api/v1/", underPrefix: "https://other.test/api/v1/"},
			{sent: "http://node.test" + prefix + "/a", underPrefix: "http://node.test" + prefix + "/a"},
			{"http://" + serverHost + prefix + "/a", prefix + "/a", "https://own.test" + prefix + "/a"},
			{"http://[::1]:20417/../../b/web/", refused, "https://own.test/../../b/web/"},
			{"//0.0.0.0:20417" + prefix + "/%2e%2e/api/", refused, "https://own.test" + prefix + "/%2e%2e/api/"},
			{sent: "http://node.test/api/v1/cluster"},
			{sent: "../../../b/web/"},
			{sent: "/../../b/web/"},
			{sent: `%2e%2E\..\x`},
			{sent: "//NODE.test:80/api/v1/cluster"},
			{sent: "http:/api/v1/cluster"},
			{sent: "http://node.test/api/v1/port/shop/b/web///../../a/web/"},
			{sent: "http://node.test/api/v1/port/shop/b/web/%2e%2e/%2e%2e/a/web/"},
			{sent: `x\y\z/../../../other/`},
		} {
			if conn := f.get("/dir/file", "X-To: "+c.sent); c.underPrefix == refused {
				conn.want(502, "SERVER_FAILED", "Location")
			} else if got := conn.wantOK("").Header.Get("Location"); got != c.underPrefix {
				t.Errorf("%s becomes %s, want %s", c.sent, got, c.underPrefix)
			}
			if got := browser.send("GET", "/", "X-To: "+c.sent).wantOK("").Header.Get("Location"); got != c.forPage && (c.forPage != "" || got != c.sent) {
				t.Errorf("for a page, %s becomes %s", c.sent, got)
			}
		}
		for own, sent := range map[string]string{prefix: "login", "/api/v1/port/shop/a%2Eb/web": "/login"} {
			if got := f.send("GET", own, "X-To: "+sent).wantOK("").Header.Get("Location"); got != own+"/login" {
				t.Errorf("at %s, %s becomes %s", own, sent, got)
			}
		}
	})
}
