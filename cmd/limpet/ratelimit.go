package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

func newRateLimit(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "rate-limit", Short: "Manage rate limits, which tasks share"}
	req := &limpetv1.PutRateLimitRequest{}
	put := &cobra.Command{
		Use: "put KEY", Short: "Create or change a rate limit", Args: cobra.ExactArgs(1), Annotations: map[string]string{"key": "KEY", "limit": "--limit", "window": "--per"},
		Long:    "Create or change a rate limit. Tasks declare how many units of the limit they use.\nA lower limit applies at once, a higher one from the next window on.",
		Example: "  limpet rate-limit put openai --limit 100 --per minute",
		RunE: func(cmd *cobra.Command, args []string) error {
			if req.Key = args[0]; !cmd.Flags().Changed("limit") {
				return &exitError{code: exitUsage, err: errors.New("--limit is missing: set the number of units that tasks can use in each window")}
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.PutRateLimit(ctx, req)
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetRateLimit()), "rate limit %s allows %d unit(s) per %s", req.GetKey(), req.GetLimit(), req.GetWindow())
			})
		},
	}
	put.Flags().Int64Var(&req.Limit, "limit", 0, "number of units that tasks can use in each window")
	put.Flags().StringVar(&req.Window, "per", "minute", "window: second, minute, hour, day, week, month (30 days) or year (365 days)")
	cmd.AddCommand(newListRateLimits(c), put, newPauseRateLimit(c), newResumeRateLimit(c), c.requireConfirmation(&cobra.Command{
		Use: "delete KEY", Short: "Delete a rate limit; tasks that use it wait until it is created again", Args: cobra.ExactArgs(1), Annotations: map[string]string{"key": "KEY"},
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.DeleteRateLimit(ctx, &limpetv1.DeleteRateLimitRequest{Key: args[0]})
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetRateLimit()), "deleted rate limit %s", args[0])
			})
		},
	}, "delete rate limit %s; tasks that use it wait until it is created again"))
	return cmd
}

func newPauseRateLimit(c *client) *cobra.Command {
	var until string
	cmd := &cobra.Command{
		Use: "pause KEY", Short: "Pause a rate limit, so that no task can use units of it", Args: cobra.ExactArgs(1), Annotations: map[string]string{"key": "KEY", "until_ms": "--until", "paused_until": "--until"},
		Long:    "Pause a rate limit, so that no task can use units of it. Tasks that already have their units continue.\nIf the limit is paused already, the later time applies.",
		Example: "  limpet rate-limit pause openai --until 10m",
		RunE: func(cmd *cobra.Command, args []string) error {
			end, ok := parseLocalTime(until, time.Now())
			if !ok {
				err := input.Invalid("--until", until, "must be a date and a time, or a duration from now", "for example 10m or 2030-01-02T03:04:05Z")
				return &exitError{code: exitUsage, err: err}
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.PauseRateLimit(ctx, &limpetv1.PauseRateLimitRequest{Key: args[0], UntilMs: end.UnixMilli()})
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetRateLimit()), "rate limit %s is paused until %s", args[0], time.UnixMilli(res.GetRateLimit().GetPausedUntilMs()).Format(timeWithZone))
			})
		},
	}
	cmd.Flags().StringVar(&until, "until", "", "end of the pause, for example 10m from now or '2030-01-02 03:04' in your time zone (required)")
	return cmd
}

func newResumeRateLimit(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "resume KEY", Short: "End the pause of a rate limit", Args: cobra.ExactArgs(1), Annotations: map[string]string{"key": "KEY"},
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.PauseRateLimit(ctx, &limpetv1.PauseRateLimitRequest{Key: args[0]})
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetRateLimit()), "rate limit %s is active", args[0])
			})
		},
	}
}

func newListRateLimits(c *client) *cobra.Command {
	req := &limpetv1.ListRateLimitsRequest{Limit: 50}
	l := list[*limpetv1.RateLimitInfo]{
		short: "List rate limits, with their remaining units and waiting tasks", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.RateLimitInfo, string, error) {
			res, err := a.ListRateLimits(ctx, req)
			return res.GetRateLimits(), limitNote(len(res.GetRateLimits()), req.GetLimit()), err
		},
		emptyText: "no rate limits found; to create one, use `limpet rate-limit put`, or declare one in a task",
		header:    "KEY REMAINING LIMIT WINDOW RESETS-AT WAITING-TASKS PAUSED-UNTIL",
		row: func(x *limpetv1.RateLimitInfo) []string {
			return []string{
				x.GetKey(), fmt.Sprint(x.GetLeft()), fmt.Sprint(x.GetLimit()), x.GetWindow(), utcTime(x.GetRefillMs()), fmt.Sprint(x.GetWaiting()), utcTime(x.GetPausedUntilMs()),
			}
		},
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Search, "search", "", "list only rate limits whose key contains this text")
	return cmd
}

// utcTime formats a time in Unix milliseconds, or returns "-" for 0.
func utcTime(ms int64) string {
	if ms <= 0 {
		return "-"
	}
	return time.UnixMilli(ms).UTC().Format(time.RFC3339)
}
