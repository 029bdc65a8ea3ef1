package metrics

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file adds the due timers that have no run yet to the metrics of the queue and of the classes. They count as the queued
// calls that they would be if the leader started them all at once, so that alerts and autoscalers need no special query.

// maxDiskWait limits how long the metrics wait for the disk. Operators need the other metrics most when a disk stalls.
const maxDiskWait = 2 * time.Second

// ValueSource provides the rows of parked keys.
type ValueSource interface {
	ReadValues(ctx context.Context) (clusterapi.ValueReader, error)
}

// DueTimerReader finds the due timers of a node, including those on its disk. It is safe for concurrent use.
type DueTimerReader struct {
	Source ValueSource
	// stalledReads counts the reads that have exceeded maxDiskWait, and have not returned yet.
	stalledReads atomic.Int32
}

// Find returns the timers of a tenant, or of all tenants, that are due at the time of v. If the disk fails or stalls, it leaves
// out parked keys. The other nodes still report them.
func (r *DueTimerReader) Find(ctx context.Context, v state.View, tenant state.TenantID) []*classstats.DueTimers {
	if total := v.StoredTotal(); total.ParkedKeys > 0 && total.Timers > 0 && r.stalledReads.Load() == 0 {
		if due, err := r.findOnDisk(ctx, time.Unix(0, v.Wall()), tenant); err == nil {
			return due
		}
	}
	due, _ := classstats.FindDueTimers(state.KeyReader{View: v}, tenant) // only the disk can fail
	return due
}

// findOnDisk reads in a goroutine, because a context doesn't interrupt the read of a file.
func (r *DueTimerReader) findOnDisk(parent context.Context, now time.Time, tenant state.TenantID) ([]*classstats.DueTimers, error) {
	ctx, cancel := context.WithTimeout(parent, maxDiskWait)
	defer cancel()
	var due []*classstats.DueTimers
	result := make(chan error, 1)
	go func() {
		values, err := r.Source.ReadValues(ctx)
		if err == nil {
			due, err = classstats.FindDueTimers(state.KeyReader{View: values.View().AtWall(now), Rows: values}, tenant)
			values.Close()
		}
		result <- err
	}()
	select {
	case err := <-result:
		return due, err
	case <-ctx.Done():
		r.stalledReads.Add(1)
		go func() {
			defer r.stalledReads.Add(-1)
			<-result //nolint:errcheck // nobody waits for this read any more
		}()
		return nil, ctx.Err()
	}
}

// queueDueTimers adds the timers without a run to the queue. They get the most common reason of their method's queued calls,
// behind which they wait. now is the time at which they were found, in Unix nanoseconds.
func (c *workloadStats) queueDueTimers(due []*classstats.DueTimers, now int64) {
	commonest := map[string]queueKey{}
	for k, tasks := range c.queued {
		other, isKnown := commonest[k.workflow]
		if !isKnown || cmp.Or(cmp.Compare(tasks.count, c.queued[other].count), cmp.Compare(k.reason, other.reason)) > 0 {
			commonest[k.workflow] = k
		}
	}
	for _, class := range due {
		for method, timers := range class.Unstarted {
			workflow := class.Class.Space() + "." + method
			k := cmp.Or(commonest[workflow], queueKey{workflow, string(cause.BehindInQueue)})
			addQueued(c.queued, k, queuedTasks{timers.Count, now - int64(timers.LongestWait)})
		}
	}
}

// countLateness sets the lateness of the classes with timers. The latest classes have labels of their own. Punctual classes keep
// a series while there is room, so that their graph shows 0.
func (c *workloadStats) countLateness(due []*classstats.DueTimers) {
	millis := map[string]int{}
	for class := range c.rooms {
		millis[class] = 0
	}
	for _, d := range due {
		class := strings.ToValidUTF8(d.Class.Space(), "?")
		millis[class] = max(millis[class], int(d.Lateness.Milliseconds()))
	}
	label := keepLargestNames(millis)
	c.lateness = map[string]time.Duration{otherLabel: 0}
	for class, ms := range millis {
		c.lateness[label(class)] = max(c.lateness[label(class)], time.Duration(ms)*time.Millisecond)
	}
}

func (p metricSink) addLateness(c *workloadStats) {
	var classes []labeledValue
	for class, late := range c.lateness {
		classes = append(classes, labeledValue{class, late.Seconds()})
	}
	p.addLabeledValues(prometheus.GaugeValue, "limpet_timer_lateness_seconds", "Time for which the oldest timer that has not reached a worker has been due, by class.", "class", classes...)
}
