package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// followInterval is the time between two requests of a command with --follow.
const followInterval = time.Second

// logTimeLayout is the format of times in the log of one run.
const logTimeLayout = "15:04:05.000"

func newLogs(c *client) *cobra.Command {
	req := &limpetv1.ListLogsRequest{}
	var follow bool
	cmd := &cobra.Command{
		Use: "logs RUN", Short: "Print the logs of the tasks of a run", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"run": "RUN", "id": "RUN"},
		Long:        "Print the logs of the tasks of a run. To print the logs of one task, pass the ID of its task run.\nWith --follow, the command ends when the run ends.",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Run = args[0]
			if err := checkLimit(req.GetLimit()); err != nil {
				return err
			}
			return c.follow(cmd.Context(), follow, c.newLogPoller(req, follow))
		},
	}
	bindLogFlags(cmd, req, &follow)
	return cmd
}

func bindLogFlags(cmd *cobra.Command, req *limpetv1.ListLogsRequest, follow *bool) {
	cmd.Flags().BoolVarP(follow, "follow", "f", false, "print new lines as they are logged")
	cmd.Flags().Int32Var(&req.Limit, "limit", 1000, "print only this many of the latest existing lines")
}

// pollFunc requests new entries once and prints them. The result ended is true if no further entries can come.
type pollFunc func(context.Context, limpetv1.AdminClient) (ended bool, err error)

// follow calls next until there are no more entries. Without --follow, it calls next only once.
func (c *client) follow(ctx context.Context, repeat bool, next pollFunc) error {
	if repeat {
		return c.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error { return pollUntilEnd(ctx, a, c.timeout, next) })
	}
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		_, err := next(ctx, a)
		return err
	})
}

// pollUntilEnd calls next repeatedly until there are no more entries or the user presses Ctrl-C. Until next has
// succeeded once, it returns every error. Later, it ignores errors which mean that no node answered, so that users can
// follow the logs during a failure.
func pollUntilEnd(ctx context.Context, a limpetv1.AdminClient, wait time.Duration, next pollFunc) error {
	for seen := false; ; {
		once, cancel := context.WithTimeout(ctx, wait)
		ended, err := next(once, a)
		cancel()
		code := status.Code(err)
		isPassingOutage := seen && (code == codes.Unavailable || code == codes.DeadlineExceeded)
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // the user ends the command with Ctrl-C, so this is no error
		case err != nil && !isPassingOutage:
			return err
		case ended:
			return nil
		}
		seen = seen || err == nil
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(followInterval):
		}
	}
}

// newLogPoller returns a function that prints the log lines since its previous call.
func (c *client) newLogPoller(req *limpetv1.ListLogsRequest, follow bool) pollFunc {
	reader := &logReader{client: c, req: req, timeLayout: logTimeLayout}
	return func(ctx context.Context, a limpetv1.AdminClient) (ended bool, err error) {
		if follow { // check whether the run has ended before reading its lines, so that its last lines are not lost
			if ended, err = hasEnded(ctx, a, req.GetRun()); err != nil {
				return false, err
			}
		}
		_, err = reader.printNewLines(ctx, a)
		return ended && err == nil, err
	}
}

// logReader prints the log of a run or a key in several requests.
type logReader struct {
	client     *client
	req        *limpetv1.ListLogsRequest
	timeLayout string
	hasRead    bool
}

// printNewLines prints the lines since its previous call, and returns the node's answer.
func (r *logReader) printNewLines(ctx context.Context, a limpetv1.AdminClient) (*limpetv1.ListLogsResponse, error) {
	res, err := a.ListLogs(ctx, r.req)
	if err != nil {
		return nil, err
	}
	for _, l := range res.GetLines() {
		r.req.After = max(r.req.GetAfter(), l.GetSeq())
	}
	r.req.Limit = math.MaxInt32 // --limit applies only to lines that existed at the start
	if len(res.GetLines()) > 0 || !r.hasRead {
		err = r.client.printLogs(res.GetLines(), r.timeLayout)
	}
	r.hasRead = true
	return res, err
}

// hasEnded reports whether a run has ended. The ID can also belong to a task run.
func hasEnded(ctx context.Context, a limpetv1.AdminClient, id string) (bool, error) {
	run, err := a.GetRun(ctx, &limpetv1.GetRunRequest{Id: id})
	if status.Code(err) == codes.NotFound {
		if e, other := a.Explain(ctx, &limpetv1.ExplainRequest{Id: id, Kind: "task"}); other == nil {
			run, err = a.GetRun(ctx, &limpetv1.GetRunRequest{Id: e.GetRunId()})
		}
	}
	return run.GetRun().GetFinishedMs() > 0, err
}

func (c *client) printLogs(lines []*limpetv1.LoggedLine, timeLayout string) error {
	if c.isForPrograms() {
		return c.printNewElements(messageToMap(&limpetv1.ListLogsResponse{Lines: lines})["lines"], len(lines))
	}
	for _, l := range lines {
		if _, err := fmt.Fprintln(c.io.out, formatLogLine(l, timeLayout)); err != nil {
			return fmt.Errorf("print: %w", err)
		}
	}
	return nil
}

func formatLogLine(l *limpetv1.LoggedLine, timeLayout string) string {
	return input.Line(fmt.Sprintf("%s %s %s %s", time.UnixMilli(l.GetAtMs()).Format(timeLayout), l.GetTask(), orDash(l.GetLevel()), l.GetMessage()))
}

// printNewElements prints the n new elements of a list in a format for programs. If there are none, it prints an empty list,
// or nothing in the format jsonl.
func (c *client) printNewElements(list any, n int) error {
	if n == 0 && c.output == output.JSONLines {
		return nil
	}
	return c.printValue(list)
}

func newKeyLogs(c *client) *cobra.Command {
	req := &limpetv1.ListLogsRequest{}
	var follow bool
	var port string
	cmd := &cobra.Command{
		Use: "logs CLASS/KEY", Short: "Print the logs of all calls of a key, even if the key has left memory", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"sticky_key": "CLASS/KEY"},
		Long: `Print the logs of all calls of a key, even if the key has left memory. Each line has the time, the method, the level and
the message. For a sticky key without a class, CLASS is its space.

The history keeps no logs of a class with record=False. With --follow, the command runs until you press Ctrl-C.

With --port, the command prints the latest 64 KiB of standard output and standard error of that port's servers instead. This
output exists only while the key has an instance, and needs a token of the role client or operate. The command loads no key.`,
		Example: "  limpet key logs chat/17\n  limpet key logs chat/17 --follow --limit 10\n  limpet key logs site/ada --port web",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.StickyKey = args[0]
			if err := checkLimit(req.GetLimit()); err != nil {
				return err
			}
			switch {
			case !cmd.Flags().Changed("port"):
				return c.follow(cmd.Context(), follow, c.newKeyLogPoller(req))
			case follow:
				return &exitError{code: exitUsage, err: errors.New("--follow doesn't work with --port, because a worker keeps only the latest output; run the command again for newer lines")}
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				return c.showPortOutput(ctx, a, args[0], port, int(req.GetLimit()))
			})
		},
	}
	bindLogFlags(cmd, req, &follow)
	cmd.Flags().StringVar(&port, "port", "", "print the output of the servers behind the port with this `NAME`")
	return cmd
}

// newKeyLogPoller returns a function that prints the key's log lines since its previous call. The log of a key never ends.
func (c *client) newKeyLogPoller(req *limpetv1.ListLogsRequest) pollFunc {
	reader := &logReader{client: c, req: req, timeLayout: time.DateTime + ".000"}
	return func(ctx context.Context, a limpetv1.AdminClient) (bool, error) {
		isFirst, limit := !reader.hasRead, req.GetLimit()
		res, err := reader.printNewLines(ctx, a)
		count := len(res.GetLines())
		switch {
		case err != nil:
			return false, err
		case res.GetMore() && isFirst && count == int(limit):
			return false, c.printNote("%s", moreNote(true, "lines"))
		case res.GetMore() && count > 0:
			return false, c.printNote("... earlier lines were left out before the last %d; `limpet run logs RUN` prints the lines of one call", count)
		case !res.GetMore() && isFirst && count == 0 && !c.isForPrograms():
			advice := cmp.Or(describeMistypedClass(ctx, a, req.GetStickyKey()), "to see its calls, use `limpet run list --key CLASS/KEY`")
			return false, c.printNote("no log lines found for the key %q; %s", req.GetStickyKey(), advice)
		}
		return false, nil
	}
}
