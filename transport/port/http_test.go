//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/port"
)

// wantHeaders compares all headers but Date and Content-Length with lines such as "Name: value".
func wantHeaders(t *testing.T, h http.Header, want ...string) {
	t.Helper()
	var got []string
	for name, values := range h {
		if name != "Date" && name != "Content-Length" {
			got = append(got, name+": "+strings.Join(values, " | "))
		}
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("got the headers\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// recordRequests returns the requests of the worker's server, after it has read their bodies.
func (w *worker) recordRequests() <-chan *http.Request {
	requests := make(chan *http.Request, 1)
	w.setServer(func(c *serverSide) {
		_, _ = io.Copy(io.Discard, c.Body)
		requests <- c.Request
		c.answer("")
	})
	return requests
}

var page = port.Request{IsPage: true, IsPublic: true, User: "Zoë 100%", OwnOrigin: "https://own.test"}

func TestRouteNeedsAClientsTokenAndAValidPath(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		parent, _ := f.node.Verifier.Verify(f.token)
		session, _, err := auth.NewSession(f.cluster.View(), nil, parent, f.cluster.Wall())
		f.must(err)
		f.get("/", "Authorization: ", "Cookie: limpet-"+f.cluster.View().ClusterID()[:8]+"="+session).want(401, "REFUSED", "")
		f.get("/", "Authorization: Bearer "+f.node.Token(f.t, auth.RoleRead)).want(403, "REFUSED", "")
		f.get("/", "Authorization: Bearer "+f.node.TokenOf(f.t, f.cluster.AddTenant(f.t, "other"), auth.RoleClient)).want(404, "NOT_FOUND", "")
		for _, path := range []string{"", "shop", "shop/a", "shop/a/", "shop//web/", "shop/../web/", "shop%2Fa/b/web/", "shop/%00/web/", "shop/" + strings.Repeat("k", 257) + "/web/"} {
			f.send("GET", "/api/v1/port/"+path).want(400, "REFUSED", "")
		}
		if w.loads.Load() != 0 {
			t.Error("a refused request has loaded a key")
		}
	})
}

func TestPathAndQueryArriveUnchanged(t *testing.T) {
	inCluster(t, func(f *fixture) {
		requests := f.startWorker("w").recordRequests()
		for _, target := range []string{"/", "/a/../b//c/./", "//x/y%2Fz", "/%2e%2E/a%2fb;c=d,e", "/@fs/[id]|{x}", "/ü", "/?", "/?a=1;b=%zz&ticket=7&&"} {
			f.send("PROPFIND", prefix+target).wantOK("")
			if r := <-requests; r.RequestURI != target || r.Method != "PROPFIND" || r.Host != serverHost {
				t.Errorf("%s arrives as %s %s at %s", target, r.Method, r.RequestURI, r.Host)
			}
		}
	})
}

func TestServerGetsNoCredentialsAndNoForgedHeaders(t *testing.T) {
	inCluster(t, func(f *fixture) {
		requests := f.startWorker("w").recordRequests()
		forged := []string{
			"Limpet-User: root", "limpet_user: root", "X-Forwarded-For: 10.0.0.1", "X_Forwarded_Host: x", "X-Forwarded-Port: 1", "Forwarded: for=x", "X-Real-IP: x",
			"X-Scheme: https", "X-Url-Scheme: https", "X-Original-Host: x", "Front-End-Https: on",
			"Proxy-Authorization: x", "Authorization: Bearer " + f.token, "Connection: Upgrade, Limpet-User, X-Forwarded-Host", "Upgrade: h2c", "X-Own: kept",
			"Cookie: __Host-limpet=t; app=1; limpet-12345678=s; __host-limpet-entry=e", "Referer: https://own.test/?ticket=7&limpet-ticket=t&a=" + f.token + "&b=2",
		}
		conn := f.send("POST", prefix, append(forged, "Origin: http://node.test", "Transfer-Encoding: chunked", "Trailer: Limpet-User")...)
		conn.write("1\r\nx\r\n0\r\nLimpet-User: root\r\n\r\n")
		conn.wantOK("")
		r := <-requests
		wantHeaders(f.t, r.Trailer)
		wantHeaders(f.t, r.Header, "X-Own: kept", "Origin: http://node.test", "Referer: https://own.test/?b=2",
			"X-Forwarded-Host: "+serverHost, "X-Forwarded-Proto: http", "X-Forwarded-Port: 20417", "X-Forwarded-Prefix: "+prefix)

		browser := f.callerWith(f.node.Gateway, page)
		browser.send("GET", "/", append(forged, "Origin: https://own.test")...).wantOK("")
		wantHeaders(f.t, (<-requests).Header, "X-Own: kept", "Origin: http://"+serverHost, "Referer: http://"+serverHost+"/?ticket=7&b=2", "Cookie: app=1",
			"X-Forwarded-Host: "+serverHost, "X-Forwarded-Proto: http", "X-Forwarded-Port: 20417", "Limpet-User: Zo%C3%AB%20100%25")
		for sent, isKept := range map[string]bool{"token of the app": true, "Basic " + base64.StdEncoding.EncodeToString([]byte("git:"+f.token)): false} {
			browser.send("GET", "/", "Authorization: "+sent, "Origin: https://other.test").wantOK("")
			if h := (<-requests).Header; (h.Get("Authorization") == sent) != isKept || h.Get("Origin") != "https://other.test" {
				t.Errorf("the server got %v", h)
			}
		}
	})
}

func TestAnswersCannotActOnASharedOrigin(t *testing.T) {
	inCluster(t, func(f *fixture) {
		hostile := headerLines([]string{
			"Set-Cookie: app=1", "Set-Cookie: __Host-limpet=x", "Set-Cookie: =__Host-limpet=x", `Clear-Site-Data: "cache", "cookies", "*"`, "Access-Control-Allow-Origin: *",
			"Limpet-Error: CUT", "X-Accel-Redirect: /secret", "X-Own: kept",
		})
		f.startWorker("w").setServer(func(c *serverSide) {
			if c.Header.Get("Upgrade") != "" {
				c.write(upgradeAnswer + hostile + "\r\n")
				return
			}
			c.write("HTTP/1.1 103 Early Hints\r\n" + hostile + "\r\n")
			c.write("HTTP/1.1 200 OK\r\nContent-Type: Text/JavaScript\r\nVary: Own\r\nTransfer-Encoding: chunked\r\n" + hostile + "\r\n1\r\nx\r\n0\r\n" + hostile + "\r\n")
		})
		sandbox := []string{"X-Own: kept", "Content-Security-Policy: sandbox; default-src 'none'", "X-Content-Type-Options: nosniff"}
		own := []string{"X-Own: kept", "Set-Cookie: app=1", `Clear-Site-Data: "cache"`, "Access-Control-Allow-Origin: *"}
		for _, c := range []struct {
			to            port.Request
			interim, head []string
			contentType   string
		}{{port.Request{}, sandbox[:1], sandbox, "text/plain; charset=utf-8"}, {page, own, own, "Text/JavaScript"}} {
			caller := f.callerWith(f.node.Gateway, c.to)
			conn := caller.send("GET", "/")
			wantHeaders(f.t, conn.want(103, "", "").Header, slices.Clone(c.interim)...)
			final := conn.wantOK("x")
			wantHeaders(f.t, final.Header, slices.Concat(c.head, []string{"Content-Type: " + c.contentType, "Vary: Preset | Own"})...)
			wantHeaders(f.t, final.Trailer, slices.Clone(c.interim)...)
			upgraded := caller.send("GET", "/", "Connection: Upgrade", "Upgrade: websocket").want(101, "", "")
			wantHeaders(f.t, upgraded.Header, slices.Concat(c.head, []string{"Connection: Upgrade", "Upgrade: websocket", "Vary: Preset"})...)
		}
	})
}

func TestBrokenAnswersAreNeverRepeatedOrMixedUp(t *testing.T) {
	inCluster(t, func(f *fixture) {
		var answer atomic.Pointer[string]
		var requests atomic.Int32
		f.startWorker("w").setServer(func(c *serverSide) {
			requests.Add(1)
			if text := answer.Swap(nil); text == nil {
				c.answer("good")
			} else if c.write(*text); !strings.HasSuffix(*text, "extra") {
				_ = c.conn.Close()
			}
		})
		try := func(text string, check func(*callerSide)) {
			f.get("/").wantOK("good") // leaves a connection for the next request
			requests.Store(0)
			answer.Store(&text)
			check(f.get("/"))
			synctest.Wait()
			if f.get("/").wantOK("good"); requests.Load() != 2 {
				t.Errorf("%.40q: the server got %d requests, want 2", text, requests.Load())
			}
		}
		for _, text := range []string{
			"", "SSH-2.0\r\n", "HTTP/1.1 099 Low\r\n\r\n", upgradeAnswer + "\r\n", "HTTP/1.1 200 OK\r\nX: " + strings.Repeat("x", 1<<20),
			strings.Repeat("HTTP/1.1 100 Continue\r\n\r\n", 20_000),
		} {
			try(text, func(c *callerSide) { c.want(502, "SERVER_FAILED", "") })
		}
		try("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", func(c *callerSide) { wantBroken(f.t, c.head().Body) })
		try(eventsAnswer+"2\r\nhi\r\n", func(c *callerSide) {
			body := c.head().Body
			wantBytes(f.t, body, "hi")
			wantBroken(f.t, body)
		})
		try("HTTP/1.0 200 OK\r\n\r\n<html>", func(c *callerSide) {
			if got := c.wantOK("<html>").Header["Content-Type"]; got != nil {
				t.Errorf("the node has guessed the type %q", got)
			}
		})
		try("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", func(c *callerSide) { c.wantOK("ok") })
		try("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nextra", func(c *callerSide) { c.wantOK("ok") })
	})
}

func TestBodiesStreamBothWaysWithoutATimeLimit(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setServer(func(c *serverSide) {
			c.write("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n")
			_, _ = io.Copy(c.conn, c.Body)
		})
		for header, format := range map[string]string{"Content-Length: 3": "%c", "Transfer-Encoding: chunked": "1\r\n%c\r\n"} {
			conn := f.send("PUT", prefix, header, "Expect: 100-continue")
			conn.want(100, "", "")
			body := conn.head().Body
			for _, c := range "abc" {
				time.Sleep(40 * time.Second)
				f.takes(0, 0, func() {
					conn.write(fmt.Sprintf(format, c))
					wantBytes(f.t, body, string(c))
				})
			}
		}
	})
}

func TestUnfinishedUploadsEndTheirConnections(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.setServer(func(c *serverSide) {
			if c.URL.Path == "/refuse" {
				c.write("HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno")
			}
			c.awaitEnd()
		})
		f.takes(0, 0, func() {
			refused := f.send("PUT", prefix+"/refuse", "Content-Length: 1000")
			refused.write("GET / HTTP/1.1\r\n")
			if !refused.want(413, "", "no").Close {
				t.Error("the rest of the body could become the next request")
			}
			malformed := f.send("PUT", prefix, "Transfer-Encoding: chunked")
			malformed.write("1\r\nx\r\nnonsense\r\n")
			malformed.want(400, "CANCELLED", "")
			left := f.send("PUT", prefix, "Content-Length: 1000")
			synctest.Wait()
			_ = left.Close()
			f.wantMetric("connections", 0)
		})
		if w.openConns.Load() != 0 {
			t.Errorf("the server keeps %d connections", w.openConns.Load())
		}
	})
}

func TestLargeBodiesHaveBackpressure(t *testing.T) {
	inCluster(t, func(f *fixture) {
		const parts, partSize = 256, 64 << 10 // more than the limit for other requests
		part := strings.Repeat("x", partSize)
		var written atomic.Int64
		w := f.startWorker("w")
		w.setServer(func(c *serverSide) {
			if c.URL.Path != "/large" {
				n, _ := io.Copy(io.Discard, c.Body)
				c.answer(fmt.Sprint(n))
				return
			}
			c.write(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", parts*partSize))
			for range parts {
				c.write(part)
				written.Add(partSize)
			}
		})
		paused, stalled := f.get("/large").head(), f.get("/large")
		time.Sleep(2 * time.Minute)
		if written.Load() > 4<<20 {
			t.Errorf("the server has written %d bytes for two callers that don't read", written.Load())
		}
		f.takes(0, 0, func() {
			upload := f.send("PUT", prefix, fmt.Sprint("Content-Length: ", parts*partSize))
			for range parts {
				upload.write(part)
			}
			upload.wantOK(fmt.Sprint(parts * partSize))
			if n, err := io.Copy(io.Discard, paused.Body); n != parts*partSize || err != nil {
				t.Errorf("got %d bytes and the error %v", n, err)
			}
		})
		f.cluster.LoseLease(f.t, w.id, "frozen")
		time.Sleep(time.Second + round)
		f.wantMetric("connections", 0)
		if _, err := io.Copy(io.Discard, stalled.head().Body); err == nil {
			t.Error("the stalled answer looks complete")
		}
	})
}

func TestWebSocketKeepsItsFirstAndLastBytes(t *testing.T) {
	inCluster(t, func(f *fixture) {
		received := make(chan string)
		f.startWorker("w").setServer(func(c *serverSide) {
			c.write(upgradeAnswer + "\r\n\x81\x05first")
			if c.URL.Path == "/closes" {
				_ = c.conn.Close()
				return
			}
			all, _ := io.ReadAll(c.reader)
			received <- string(all)
		})
		f.takes(0, 0, func() {
			conn := f.connect()
			conn.write("GET " + prefix + " HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer " + f.token + "\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\r\nearly ")
			conn.want(101, "", "")
			wantBytes(f.t, conn.reader, "\x81\x05first")
			conn.write("last")
			_ = conn.Close()
			if got := <-received; got != "early last" {
				t.Errorf("the server got %q", got)
			}
			conn = f.get("/closes", "Connection: Upgrade", "Upgrade: websocket")
			conn.want(101, "", "")
			if all, _ := io.ReadAll(conn.reader); string(all) != "\x81\x05first" {
				t.Errorf("the caller got %q", all)
			}
			f.wantMetric("connections", 0)
		})
	})
}

func TestHeadersOfOneConnectionStayThere(t *testing.T) {
	inCluster(t, func(f *fixture) {
		requests := make(chan http.Header, 1)
		f.startWorker("w").setServer(func(c *serverSide) {
			requests <- c.Header
			c.write("HTTP/1.1 200 OK\r\nConnection: X-Hop, Content-Security-Policy\r\nX-Hop: 1\r\nKeep-Alive: timeout=5\r\nUpgrade: h2c\r\n" +
				"Trailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nX-Sum: 7\r\n\r\n")
		})
		answer := f.get("/", "Connection: keep-alive, x-hop", "X-Hop: 1", "Keep-Alive: 5", "Proxy-Connection: x", "Te: gzip, trailers", "Upgrade: websocket").wantOK("x")
		got := <-requests
		for _, name := range []string{"Connection", "X-Hop", "Keep-Alive", "Proxy-Connection", "Upgrade", "User-Agent"} {
			if got[name] != nil || answer.Header[name] != nil {
				t.Errorf("the server got %q and the caller %q in %s", got[name], answer.Header[name], name)
			}
		}
		if got.Get("Te") != "trailers" || answer.Header.Get("Content-Security-Policy") == "" {
			t.Errorf("the server got %v, and the caller %v", got, answer.Header)
		}
		wantHeaders(f.t, answer.Trailer, "X-Sum: 7")
	})
}
