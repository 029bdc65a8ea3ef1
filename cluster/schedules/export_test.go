package schedules

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"
)

// NewFireFunc returns a function that fires all schedules that are due, for tests and benchmarks.
func NewFireFunc(ctx context.Context, n Node, wall func() time.Time) func() {
	t := scheduleRunner{node: n, wall: wall, log: hclog.NewNullLogger()}
	return func() {
		for t.fireDueSchedules(ctx) {
		}
	}
}
