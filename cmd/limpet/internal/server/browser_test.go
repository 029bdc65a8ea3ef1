package server

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestSettingsOfThePortForBrowsers(t *testing.T) {
	const local = "grpc: 127.0.0.1:7077\nhttp: 127.0.0.1:8888\n"
	const origins = "browser-origins: [https://a.example, 'http://localhost:*']\n"
	for _, c := range []struct{ file, url, wrongSetting string }{
		{"", "", ""},
		{origins + "browser: 127.0.0.1:8889", "http://127.0.0.1:8889", ""},
		{origins + "browser: 0.0.0.0:8889\ninsecure: true\nbrowser-url: https://a.example/live/", "https://a.example/live", ""},
		{origins + "browser: 0.0.0.0:8889", "", "browser"},
		{origins + "browser: 127.0.0.1:8888", "", "browser"},
		{origins + "browser: 8889", "", "browser"},
		{"browser: 127.0.0.1:8889", "", "browser"},
		{"browser: 127.0.0.1:8889\nbrowser-origins: a.example", "", "browser-origins"},
		{origins + "browser: 127.0.0.1:8889\nbrowser-url: a.example", "", "browser-url"},
		{"browser: 127.0.0.1:8889\nport-domain: localhost", "http://127.0.0.1:8889", ""},
		{origins + "browser: 127.0.0.1:8889\nbrowser-url: https://live.a.example\nport-domain: Ports.A.example", "https://live.a.example", ""},
		{"port-domain: localhost", "", "port-domain"},
		{"browser: 127.0.0.1:8889\nport-domain: '*.localhost'", "", "port-domain"},
		{"browser: 127.0.0.1:8889\nport-domain: ports.example", "", "port-domain"}, // without TLS
		{"browser: 127.0.0.1:8889\nbrowser-url: https://live.a.example\nport-domain: a.example", "", "port-domain"},
		{origins + "browser: 127.0.0.1:8889\nbrowser-url: https://live.test\nport-domain: example", "", "port-domain"},
	} {
		s, err := loadSettings(t, []string{"--data-dir", t.TempDir(), "--peer", "127.0.0.1:7078", "--gossip", "127.0.0.1:7946"}, local+c.file, nil)
		if err == nil {
			err = s.check()
		}
		isRight := err == nil && s.BrowserURL == c.url
		if c.wrongSetting != "" {
			isRight = err != nil && strings.Contains(err.Error(), "setting "+c.wrongSetting+" is")
		}
		if !isRight {
			t.Errorf("%q: got the URL %q and the error %v", c.file, s.BrowserURL, err)
		}
	}
}

func TestIdleBrowserIsCountedAndHardlyDelaysTheStop(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		node := transporttest.New(t, transporttest.Config{}).Nodes[0]
		p := &program{settings: &Settings{Browser: "on"}, log: hclog.NewNullLogger(), metrics: node.Metrics}
		p.browser = p.newBrowserPort(rest.Config{Backend: node, Hub: node.Hub, Verifier: node.Verifier, Metrics: node.Metrics})
		l := transporttest.ListenForHTTP(1024)
		go func() { _ = p.serveBrowsers(l) }()
		idle, err := l.Dial()
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := transporttest.MetricValue(t, node.Metrics, "limpet_browser_connections"); got != 1 {
			t.Errorf("got %v connections, want 1", got)
		}
		testkit.Takes(t, 200*time.Millisecond, func() {
			p.browser.stop(t.Context())
			if _, err := idle.Read(make([]byte, 1)); err == nil {
				t.Error("the connection is still open")
			}
		})
	})
}

func TestDoubtfulAddressesForBrowsersCauseAWarning(t *testing.T) {
	for _, c := range []struct {
		browser, url string
		warnings     int
	}{
		{"127.0.0.1:8889", "https://a.example", 0},
		{"127.0.0.1:8889", "http://localhost", 0},
		{"127.0.0.1:8889", "http://a.example", 1},
		{"", "https://a.example", 1},
	} {
		s := &Settings{Browser: c.browser, BrowserURL: c.url, BrowserOrigins: []string{"https://a.example"}}
		if err := s.checkBrowser(); err != nil || len(s.Warnings) != c.warnings {
			t.Errorf("%+v: got %q and the error %v", c, s.Warnings, err)
		}
	}
}
