package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	tea "charm.land/bubbletea/v2"
	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/top"
)

func newTop(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "top", Short: "Show live workers, runs and pins in a full-screen view", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, _, ok := output.TerminalSize(c.io.out); !ok {
				return &exitError{code: exitUsage, err: errors.New("`limpet top` needs a terminal; without one, use `limpet worker list --watch` or `limpet run list --watch`")}
			}
			return c.do(cmd.Context(), 0, func(ctx context.Context, a limpetv1.AdminClient) error {
				_, err := tea.NewProgram(top.New(ctx, &topSource{c, a}), tea.WithContext(ctx), tea.WithInput(c.io.in), tea.WithOutput(c.io.out)).Run()
				if err != nil && ctx.Err() == nil {
					return fmt.Errorf("show the screen: %w", err)
				}
				return nil
			})
		},
	}
}

// topSource provides the data for `limpet top`. All its calls use the same connections.
type topSource struct {
	c *client
	a limpetv1.AdminClient
}

// Look implements [top.Source].
func (s *topSource) Look(ctx context.Context) (*top.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, s.c.timeout)
	defer cancel()
	const most = 1000
	status, err := s.a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
	if err != nil {
		return nil, errorFromStatus(err, nil)
	}
	workers, err := listAllWorkers(ctx, s.a)
	if err != nil {
		return nil, errorFromStatus(err, nil)
	}
	runs, err := s.a.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: most})
	if err != nil {
		return nil, errorFromStatus(err, nil)
	}
	pins, err := s.a.ListPins(ctx, &limpetv1.ListPinsRequest{Limit: most})
	if err != nil {
		return nil, errorFromStatus(err, nil)
	}
	overview, err := s.a.GetOverview(ctx, &limpetv1.GetOverviewRequest{})
	if err != nil {
		return nil, errorFromStatus(err, nil)
	}
	return &top.Cluster{Status: status, Workers: workers, Runs: runs.GetRuns(), Pins: pins.GetPins(), KeyRoom: overview.GetKeyRoom(), Waiting: overview.GetWaiting()}, nil
}

// captureOutput calls show with a client that prints into a buffer, and returns the content of the
// buffer.
func (s *topSource) captureOutput(show func(c *client) error) (string, error) {
	var b strings.Builder
	c := *s.c
	c.io.out, c.output = &b, output.Table
	err := show(&c)
	return b.String(), err
}

// Describe implements [top.Source].
func (s *topSource) Describe(ctx context.Context, kind top.Kind, id string) (string, error) {
	if kind == top.Workers {
		res, err := s.a.GetWorker(ctx, &limpetv1.GetWorkerRequest{Worker: id})
		if err != nil {
			return "", errorFromStatus(err, nil)
		}
		return s.captureOutput(func(c *client) error { return c.showWorker(res) })
	}
	res, err := s.a.GetRun(ctx, &limpetv1.GetRunRequest{Id: id, Events: true})
	if err != nil {
		return "", errorFromStatus(err, nil)
	}
	return s.captureOutput(func(c *client) error { return c.showRun(res) })
}

// Drain implements [top.Source].
func (s *topSource) Drain(ctx context.Context, worker string) (string, error) {
	res, err := s.a.SetMode(ctx, &limpetv1.SetModeRequest{Worker: worker, Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Reason: "limpet top"})
	if err != nil {
		return "", errorFromStatus(err, nil)
	}
	if res.GetDrain().GetDrained() {
		return "worker " + worker + " has drained", nil
	}
	return "worker " + worker + " is draining; waiting for " + describeDrain(res.GetDrain()), nil
}

// Logs implements [top.Source].
func (s *topSource) Logs(ctx context.Context, run string) (string, error) {
	res, err := s.a.ListLogs(ctx, &limpetv1.ListLogsRequest{Run: run})
	if err != nil {
		return "", errorFromStatus(err, nil)
	}
	if len(res.GetLines()) == 0 {
		return "no log lines found", nil
	}
	return s.captureOutput(func(c *client) error { return c.printLogs(res.GetLines(), logTimeLayout) })
}
