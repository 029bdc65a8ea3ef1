package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/class"
)

func newStep(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "step", Short: "Manage the stored steps of calls and timers"}
	cmd.AddCommand(newForgetStep(c))
	return cmd
}

func newForgetStep(c *client) *cobra.Command {
	req := &limpetv1.ForgetStepRequest{}
	var key string
	var outer []string
	var yes bool
	cmd := &cobra.Command{
		Use: "forget NAME", Short: "Remove one stored step of a call or a timer, so that its function runs again", Args: cobra.ExactArgs(1),
		Long: `Remove one stored step of a call or a timer, with its errors and its calls of other keys. Use it if all attempts fail at
this step, for example because its result can't be stored, or no longer fits its type.

The step's function runs again, so a payment in it can be made twice. The step keeps its ID, which a service with idempotency
keys recognizes. But its calls of other keys are new calls, whose own steps have new IDs. All other steps stay, also the
steps inside this one.

A timer that pauses between two tries starts its next try within two seconds. A call that has ended takes the step after
` + "`limpet run retry`" + `. The command is refused while an attempt is running, and while a call that the step has made is unfinished.`,
		Annotations: map[string]string{"name": "NAME", "space": "--key"},
		Example: "  limpet step forget notify --key order/17 --timer remind\n  limpet step forget model --count 2 --run 01978f\n" +
			"  limpet step forget pay --in 1:tool --run 01978f",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = limpetv1.JoinStepName(outer, args[0])
			title := limpetv1.StepTitle(req.GetName())
			owner, next, err := chooseOwnerOfStep(req, key)
			for _, step := range outer {
				err = cmp.Or(err, class.CheckOuterStep("--in", step))
			}
			if err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			if err := c.confirm(yes, input.Line(fmt.Sprintf("forget the step %q of %s, so that its function runs again", title, owner))); err != nil {
				return err
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ForgetStep(ctx, req)
				if err != nil {
					return err
				}
				return c.printResult(map[string]any{"forgotten": title}, "forgot the step %q; %s", title, strings.ReplaceAll(next, "{}", res.GetRun()))
			})
		},
	}
	cmd.Flags().StringVar(&req.Run, "run", "", "ID of the call that has the step")
	cmd.Flags().StringVar(&key, "key", "", "CLASS/KEY of the timer that has the step")
	cmd.Flags().StringVar(&req.Timer, "timer", "", "name of the timer that has the step")
	cmd.Flags().Int32Var(&req.Count, "count", 1, "2 for the step NAME #2, and so on")
	cmd.Flags().StringArrayVar(&outer, "in", nil, "COUNT:NAME of the outer step, such as 1:tool; repeat it for more, the outermost first")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation; scripts need this flag")
	return cmd
}

// chooseOwnerOfStep checks the flags, and adds the key to the request. owner names the call or the timer in the confirmation, and
// next is the advice after success, with {} for the ID of the run.
func chooseOwnerOfStep(req *limpetv1.ForgetStepRequest, key string) (owner, next string, _ error) {
	var hasSlash bool
	req.Space, req.Key, hasSlash = strings.Cut(key, "/")
	switch {
	case req.GetCount() < 1:
		return "", "", fmt.Errorf("--count is %d: must be 1 or higher", req.GetCount())
	case req.GetRun() != "" && key+req.GetTimer() == "":
		return "the run " + req.GetRun(), "if the call has ended, continue it with `limpet run retry {}`", nil
	case req.GetRun() != "" || key == "" || req.GetTimer() == "":
		return "", "", errors.New("name either a call with --run, or a timer with --key and --timer")
	case !hasSlash:
		return "", "", fmt.Errorf("--key is %q: must be a class, a slash and a key, such as order/17", key)
	}
	return fmt.Sprintf("the timer %q of %s", req.GetTimer(), key), "its function runs again in the timer's next attempt", nil
}
