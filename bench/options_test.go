package bench

import (
	"strings"
	"testing"
	"time"
)

func validOptions() Options {
	return Options{Workers: 1, Duration: time.Second, Outstanding: 1, Sticky: "none"}
}

func TestCheckNamesInvalidOptions(t *testing.T) {
	ok := validOptions()
	if err := ok.Check(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		change func(*Options)
		want   string
	}{
		{func(o *Options) { o.Workers = 0 }, `--workers is "0"`},
		{func(o *Options) { o.Workers = 100_001 }, `--workers is "100001"`},
		{func(o *Options) { o.Payload = -1 }, `--payload is "-1"`},
		{func(o *Options) { o.Duration = 0 }, `--duration is "0s"`},
		{func(o *Options) { o.Warmup = -time.Second }, `--warmup is "-1s"`},
		{func(o *Options) { o.Runs = -1 }, `--runs is "-1"`},
		{func(o *Options) { o.Outstanding = 100_001 }, `--outstanding is "100001"`},
		{func(o *Options) { o.Sticky = "firm" }, `--sticky is "firm"`},
	} {
		o := validOptions()
		c.change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("error is %v, want %q", err, c.want)
		}
	}
}

func TestWorkloadsRejectInvalidOptions(t *testing.T) {
	o := validOptions()
	for _, c := range []struct {
		run  func() (*Result, error)
		want string
	}{
		{func() (*Result, error) { return Bulk(t.Context(), &o, 0) }, `--batch is "0": must be 1 to 1000`},
		{func() (*Result, error) { return Latency(t.Context(), &o, 0) }, `--rate is "0"`},
		{func() (*Result, error) { return Fanout(t.Context(), &o, 1001) }, `--children is "1001"`},
		{func() (*Result, error) { return Backlog(t.Context(), &o, BacklogPlan{LostWorkers: 1}) }, `--parked is ""`},
		{func() (*Result, error) {
			return Backlog(t.Context(), &o, BacklogPlan{WaitingRuns: []int{0, 5, 5}, LostWorkers: 1})
		}, `--parked is "[0 5 5]"`},
		{func() (*Result, error) { return Backlog(t.Context(), &o, BacklogPlan{WaitingRuns: []int{0}}) }, `--absent is "0"`},
		{func() (*Result, error) {
			return Backlog(t.Context(), &o, BacklogPlan{WaitingRuns: []int{0, 1}, LostWorkers: 1, Turns: -1})
		}, `--turns is "-1": must be 0 (no turns) to 1000`},
		{func() (*Result, error) {
			return Backlog(t.Context(), &o, BacklogPlan{WaitingRuns: []int{0, 1}, LostWorkers: 1, Turns: 1})
		}, `--turns is "1": must be 0, unless you use --self-cluster`},
		{func() (*Result, error) { return Limits(t.Context(), &o, LimitsPlan{Keys: 1}) }, `--turns is "0": must be 1 to 1000`},
		{func() (*Result, error) { return Limits(t.Context(), &o, LimitsPlan{Turns: 1}) }, `--keys is "0"`},
		{func() (*Result, error) { return Limits(t.Context(), &o, LimitsPlan{Turns: 1, Keys: 1, Waiting: -1}) }, `--waiting is "-1"`},
		{func() (*Result, error) { return Workers(t.Context(), &o, []int{0}) }, `--counts is "[0]"`},
		{func() (*Result, error) { return Failover(t.Context(), &o, nil, FailoverPlan{}) }, `--self-cluster is "0": must be 3 or 5`},
		{func() (*Result, error) { return Overload(t.Context(), &o, OverloadPlan{Factor: 1}) }, `--factor is "1"`},
	} {
		if _, err := c.run(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("error is %v, want %q", err, c.want)
		}
	}
}

func TestInputHasPayloadSize(t *testing.T) {
	for _, n := range []int{0, 8, 9, 10, 1024} {
		o := &Options{Payload: n}
		if got := len(o.runInput()); n > 8 && got != n || n <= 8 && o.runInput() != "{}" {
			t.Errorf("the input for a payload of %d bytes is %q, want this size, or {} for up to 8 bytes", n, o.runInput())
		}
	}
}
