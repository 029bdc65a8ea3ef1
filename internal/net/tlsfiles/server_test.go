package tlsfiles_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

func TestReloadKeepsOpenConnections(t *testing.T) {
	b := newTestFiles(t)
	s := b.server(t, b.files())
	l, err := tls.Listen("tcp", "127.0.0.1:0", s.Config(tlsfiles.RequireCertificate, "echo"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(conn, conn) }()
		}
	}()
	open := func() (conn *tls.Conn, serial string) {
		config, err := tlsfiles.Settings{TLS: "true", CA: b.file("ca.crt")}.Config()
		if err != nil {
			t.Fatal(err)
		}
		c := config()
		c.NextProtos = []string{"echo"}
		if conn, err = tls.Dial("tcp", l.Addr().String(), c); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn, conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
	}
	old, first := open()
	s.Reload()
	if _, again := open(); again != first {
		t.Error("the certificate changed without a change of the files")
	}
	b.issue(t, "node", 200*day, "127.0.0.1")
	s.Reload()
	if _, second := open(); second == first {
		t.Error("a new connection got the old certificate")
	}
	if until := time.Until(s.Expires()); until < 199*day {
		t.Errorf("Expires() is in %s, want about 200 days", until)
	}
	answer := make([]byte, 5)
	if _, err := old.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(old, answer); err != nil || string(answer) != "hello" {
		t.Errorf("open connection: got answer %q, %v; want hello", answer, err)
	}
}

func TestInvalidFilesAreIgnored(t *testing.T) {
	for name, c := range map[string]struct {
		spoil func(t *testing.T, b *testFiles)
		want  string
	}{
		"no certificate":     {func(t *testing.T, b *testFiles) { t.Helper(); overwrite(t, b.file("node.crt"), "nonsense") }, "must be a PEM file with a certificate"},
		"no file":            {func(t *testing.T, b *testFiles) { t.Helper(); remove(t, b.file("node.key")) }, "no such file"},
		"another one's key":  {func(t *testing.T, b *testFiles) { t.Helper(); copyFile(t, b.file("client.key"), b.file("node.key")) }, "must be the key of the certificate in"},
		"a client's":         {func(t *testing.T, b *testFiles) { t.Helper(); b.issue(t, "node", 100*day) }, "this is a client certificate"},
		"one that has ended": {func(t *testing.T, b *testFiles) { t.Helper(); b.issue(t, "node", -day, "127.0.0.1") }, "the certificate in the file expired on"},
		"half a chain": {func(t *testing.T, b *testFiles) {
			t.Helper()
			b.issue(t, "node", 200*day, "127.0.0.1")
			chain := readFile(t, b.file("node.crt")) + readFile(t, b.file("ca.crt"))
			overwrite(t, b.file("node.crt"), chain[:len(chain)-100])
		}, "the file contains 2 certificates, but only 1 can be read"},
		"no clients' authority": {func(t *testing.T, b *testFiles) { t.Helper(); overwrite(t, b.file("ca.crt"), "") }, "tls-client-ca"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestFiles(t)
			files := b.files()
			files.ClientCA = b.file("ca.crt")
			s := b.server(t, files)
			before := s.Expires()
			c.spoil(t, b)
			s.Reload()
			s.Reload() // the error is logged only once
			if log := b.log.String(); strings.Count(log, "[ERROR]") != 1 || !strings.Contains(log, c.want) {
				t.Errorf("got log\n%s\nwant once %q", log, c.want)
			}
			if !s.Expires().Equal(before) {
				t.Error("invalid files replaced the certificate")
			}
		})
	}
}

// A new certificate that is not valid yet must not replace a valid one. Clients would reject it.
func TestFutureCertificateIsUsedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestFiles(t)
		s := b.server(t, b.files())
		before := s.Expires()
		f, err := b.authority.Issue("node", []string{"127.0.0.1"}, time.Now().Add(time.Hour), time.Now().Add(200*day))
		if err != nil {
			t.Fatal(err)
		}
		b.write(t, "node", f)
		s.Reload()
		s.Reload()
		if !s.Expires().Equal(before) || strings.Count(b.log.String(), "uses it from then on") != 1 {
			t.Errorf("certificate expires %s, want %s; got log\n%s", s.Expires(), before, b.log.String())
		}
		time.Sleep(time.Hour)
		s.Reload()
		if s.Expires().Equal(before) {
			t.Error("the new certificate is valid, but the old one is still used")
		}
	})
}

func readFile(t *testing.T, file string) string {
	t.Helper()
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

func overwrite(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func remove(t *testing.T, file string) {
	t.Helper()
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	raw, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	overwrite(t, to, string(raw))
}

func TestExpiryWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestFiles(t)
		b.issue(t, "node", 30*day+time.Hour, "127.0.0.1")
		s := b.server(t, b.files())
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go s.Watch(ctx)
		told := func() int { synctest.Wait(); return strings.Count(b.log.String(), "[WARN]") }
		time.Sleep(time.Hour - time.Minute)
		if n := told(); n != 0 {
			t.Errorf("got %d warnings with more than 30 days left, want none", n)
		}
		time.Sleep(day + 2*time.Minute)
		if n := told(); n != 2 {
			t.Errorf("got %d warnings in a day and a minute, want 2", n)
		}
		b.issue(t, "node", 20*day, "127.0.0.1")
		time.Sleep(time.Minute)
		if n := told(); n != 3 {
			t.Errorf("got %d warnings after a new certificate that also expires soon, want 3", n)
		}
		b.issue(t, "node", 300*day, "127.0.0.1")
		time.Sleep(2 * day)
		if n := told(); n != 3 {
			t.Errorf("got %d warnings after a new certificate with 300 days, want 3", n)
		}
	})
}

func TestServerStartsWithExpiredCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestFiles(t)
		b.issue(t, "node", -day, "127.0.0.1")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go b.server(t, b.files()).Watch(ctx)
		synctest.Wait()
		if log := b.log.String(); !strings.Contains(log, "[ERROR]") || !strings.Contains(log, "expired=") {
			t.Errorf("got log %q, want a warning that the certificate has expired", log)
		}
	})
}

func TestChoiceOfCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestFiles(t)
		s := b.server(t, b.files())
		ends := func(after time.Duration, what string) {
			t.Helper()
			s.Reload()
			if left := time.Until(s.Expires()).Round(time.Hour); left != after {
				t.Errorf("%s: certificate expires in %v, want %v", what, left, after)
			}
		}
		ends(100*day, "a good one")
		b.issue(t, "node", 50*day, "127.0.0.1")
		chain := readFile(t, b.file("node.crt"))
		b.issue(t, "node", 60*day, "127.0.0.1")
		overwrite(t, b.file("node.crt"), readFile(t, b.file("node.key"))+readFile(t, b.file("node.crt"))+chain) // some tools also write the key to this file
		ends(60*day, "a file that also has the key and an older certificate")
		copyFile(t, b.file("ca.crt"), b.file("node.crt"))
		copyFile(t, b.file("ca.key"), b.file("node.key"))
		ends(1000*day, "one that does not say what it is for")
		time.Sleep(1001 * day)
		b.issue(t, "node", -day, "127.0.0.1") // it expires with its authority
		ends(-day, "one that has ended, in the place of one that has")
	})
}

func TestOldTLSVersionsAreRejected(t *testing.T) {
	b := newTestFiles(t)
	addr := listen(t, b.server(t, b.files()).Config(tlsfiles.AllowAnyClient, "h2"))
	conn, err := (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}}).DialContext(t.Context(), "tcp", addr)
	if err == nil {
		_ = conn.Close()
		t.Error("the server accepts TLS 1.2")
	} else if !strings.Contains(err.Error(), "protocol version") {
		t.Error(err)
	}
}

func TestClientWithoutTLSIsLogged(t *testing.T) {
	b := newTestFiles(t)
	theirs, ours := net.Pipe()
	defer func() { _ = theirs.Close() }()
	creds := tlsfiles.ServerCredentials(b.server(t, b.files()).Config(tlsfiles.AllowAnyClient, "h2"), hclog.New(&hclog.LoggerOptions{Output: &b.log}))
	go func() { _, _ = theirs.Write([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")) }()
	said := make(chan []byte, 1)
	go func() {
		answer, _ := io.ReadAll(theirs)
		said <- answer
	}()
	if _, _, err := creds.ServerHandshake(ours); err == nil {
		t.Error("the server accepted a connection without TLS")
	}
	if answer := <-said; len(answer) == 0 || answer[0] != 21 {
		t.Errorf("got answer %v, want a TLS alert", answer)
	}
	if !strings.Contains(b.log.String(), "refused connection without TLS") {
		t.Errorf("got log %q, want a warning about a connection without TLS", b.log.String())
	}
}

func TestEachNewCertificateIsLoadedWithinTenSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestFiles(t)
		s := b.server(t, b.files())
		go s.Watch(t.Context())
		nextCheck := func() {
			time.Sleep(10 * time.Second)
			synctest.Wait()
		}
		for round := 1; round <= 3; round++ {
			before := s.Expires()
			overwrite(t, b.file("node.crt"), "half a file")
			if nextCheck(); !s.Expires().Equal(before) || strings.Count(b.log.String(), "[ERROR]") != round {
				t.Errorf("in round %d, an invalid file has replaced the certificate, or was not logged once:\n%s", round, b.log.String())
			}
			life := time.Duration(100+round) * day
			want := time.Now().Add(life)
			b.issue(t, "node", life, "127.0.0.1")
			nextCheck()
			config, err := s.Config(tlsfiles.RequireCertificate, "h2").GetConfigForClient(nil)
			if err != nil || !config.Certificates[0].Leaf.NotAfter.Equal(want) || !s.Expires().Equal(want) {
				t.Errorf("in round %d, the certificate expires %s, %v; want %s", round, s.Expires(), err, want)
			}
		}
	})
}
