package lease

import (
	"errors"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
)

// Each setting is valid at its limit, and invalid just beyond it.
func TestConfigValidate(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		cfg   Config
		every time.Duration
		wrong string // the invalid setting, or "" if all are valid
	}{
		{Config{TTL: ttl, Grace: grace}, time.Second, ""},
		{Config{TTL: 10 * ms, Grace: 10 * ms}, ms, ""},
		{Config{TTL: 10*ms - 1, Grace: 10 * ms}, ms, "Lease.TTL"},
		{Config{TTL: 10 * ms, Grace: 10*ms - 1}, ms, "Lease.Grace"},
		{Config{TTL: ttl, Grace: ttl}, time.Second, ""},
		{Config{TTL: ttl, Grace: ttl + 1}, time.Second, "Lease.Grace"},
		{Config{TTL: 3 * time.Second, Grace: time.Second}, time.Second, ""},
		{Config{TTL: 3*time.Second - 1, Grace: time.Second}, time.Second, "Lease.TTL"},
	} {
		var wrong *configcheck.Error
		if err := c.cfg.Validate(c.every); errors.As(err, &wrong) != (c.wrong != "") || wrong != nil && wrong.Field != c.wrong {
			t.Errorf("%+v, reported every %v: got %v, want an error for %q", c.cfg, c.every, err, c.wrong)
		}
	}
}
