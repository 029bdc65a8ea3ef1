package limpet

import (
	"crypto/tls"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestOutageIsReportedOnceUntilANodeAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b backoff
		reports := 0
		for range 100 {
			if b.shouldReportOutage() {
				reports++
			}
			b.wait(t.Context())
		}
		if b.endOutage(); reports != 1 || b.shouldReportOutage() {
			t.Errorf("got %d reports of the first outage, want 1 and no report directly after an answer", reports)
		}
		time.Sleep(outageLogDelay)
		if !b.shouldReportOutage() {
			t.Error("got no report of the second outage")
		}
	})
}

// With short pauses, the clients would flood a cluster that has no leader.
func TestBackoffGrowsUpToOneSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b backoff
		for _, ms := range []int{20, 40, 80, 160, 320, 640, 1000, 1000} {
			began, limit := time.Now(), time.Duration(ms)*time.Millisecond
			if waited := b.wait(t.Context()); !waited || time.Since(began) < limit/2 || time.Since(began) > limit {
				t.Errorf("wait returned %v after %v, want true after at most %v", waited, time.Since(began), limit)
			}
		}
	})
}

func TestWithTLSOverridesEnvironment(t *testing.T) {
	t.Setenv("LIMPET_TLS", "false")
	var c config
	if err := c.configureTLS(os.Getenv); err != nil || c.tlsConfig != nil {
		t.Errorf("got TLS %v and error %v, want no TLS", c.tlsConfig != nil, err)
	}
	own := &tls.Config{MinVersion: tls.VersionTLS13}
	WithTLS(own)(&c)
	if err := c.configureTLS(os.Getenv); err != nil || c.tlsConfig == nil || c.tlsConfig() != own {
		t.Errorf("got another TLS configuration than the program has set; error %v", err)
	}

	t.Setenv("LIMPET_TLS", "true")
	c = config{tls: own}
	WithoutTLS()(&c)
	if err := c.configureTLS(os.Getenv); err != nil || c.tlsConfig != nil {
		t.Errorf("WithoutTLS: got TLS %v and error %v", c.tlsConfig != nil, err)
	}
}
