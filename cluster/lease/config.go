package lease

import (
	"cmp"
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
)

// Config sets how long a worker may be silent.
type Config struct {
	// TTL is how long a worker may send no heartbeat before it loses its lease.
	TTL time.Duration
	// Grace is how long a worker may send no heartbeat after its stream has ended, before it loses its lease.
	Grace time.Duration
}

// Validate returns an error for the first invalid setting. every is the interval in which nodes report heartbeats to
// the leader.
func (c Config) Validate(every time.Duration) error {
	if err := cmp.Or(configcheck.CheckDuration("Lease.TTL", c.TTL), configcheck.CheckDuration("Lease.Grace", c.Grace)); err != nil {
		return err
	}
	switch {
	case c.Grace > c.TTL:
		return configcheck.Invalid("Lease.Grace", c.Grace, fmt.Sprintf("must not exceed Lease.TTL, %v", c.TTL))
	case c.TTL < 3*every:
		return configcheck.Invalid("Lease.TTL", c.TTL, fmt.Sprintf("must be at least 3 times VouchInterval, which is %v", every))
	}
	return nil
}
