//go:build !linux

package testbed

import (
	"errors"
	"time"
)

// DelaySyncs returns an error, because it needs seccomp.
func DelaySyncs(time.Duration) error { return errors.New("syncs can be delayed only on Linux") }
