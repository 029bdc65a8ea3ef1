package main

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newKeyLogs(c *client) *cobra.Command {
	req := &limpetv1.ListLogsRequest{}
	var follow bool
	cmd := &cobra.Command{
		Use: "logs CLASS/KEY", Short: "Print the logs of all calls of a key, even if the key has left memory", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"sticky_key": "CLASS/KEY"},
		Long: `Print the logs of all calls of a key, even if the key has left memory. Each line has the time, the method, the level and
the message. For a sticky key without a class, CLASS is its space.

The history keeps no logs of a class with record=False. With --follow, the command runs until you press Ctrl-C.`,
		Example: "  limpet key logs chat/17\n  limpet key logs chat/17 --follow --limit 10",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.StickyKey = args[0]
			if err := checkLimit(req.GetLimit()); err != nil {
				return err
			}
			return c.follow(cmd.Context(), follow, c.newKeyLogPoller(req))
		},
	}
	bindLogFlags(cmd, req, &follow)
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
		case status.Code(err) == codes.NotFound: // an older node ignores the key, and looks for a run without an ID
			return false, errors.New("the node can't list the logs of a key; upgrade it")
		case err != nil:
			return false, err
		case res.GetMore() && isFirst && count == int(limit):
			return false, c.printNote("%s", moreNote(true, "lines"))
		case res.GetMore() && count > 0:
			return false, c.printNote("... earlier lines were left out before the last %d; `limpet run logs RUN` prints the lines of one call", count)
		case !res.GetMore() && isFirst && count == 0 && !c.isForPrograms():
			advice := cmp.Or(describeMistypedClass(ctx, a, req.GetStickyKey()), "to see its calls, use `limpet run list --key`")
			return false, c.printNote("no log lines found for the key %q; %s", req.GetStickyKey(), advice)
		}
		return false, nil
	}
}
