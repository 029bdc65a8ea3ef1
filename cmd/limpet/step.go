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
	cmd.AddCommand(newForgetStep(c), newListHeldCalls(c), newReleaseSteps(c), newInterruptSteps(c))
	return cmd
}

func newForgetStep(c *client) *cobra.Command {
	req := &limpetv1.ForgetStepRequest{}
	var key string
	var outer []string
	var yes bool
	cmd := &cobra.Command{
		Use: "forget [NAME]", Short: "Remove one stored step of a call or a timer, so that its function runs again", Args: cobra.MaximumNArgs(1),
		Long: `Remove one stored step of a call or a timer, with its errors and its calls of other keys. Use it if all attempts fail at
this step, for example because its error is stored, or its result no longer fits its type. With --call instead of NAME, remove
one call of another key, so that the next attempt makes a new call.

The step's function runs again, so a payment in it can be made twice. The step keeps its ID, which a service with idempotency
keys recognizes. But its calls of other keys are new calls, whose own steps have new IDs. All other steps stay, also the
steps inside this one.

A timer that pauses between two tries starts its next try within two seconds. A call that has ended takes the step after
` + "`limpet run retry`" + `. The command is refused while an attempt is running, and while a call that the step has made is unfinished.`,
		Annotations: map[string]string{"name": "NAME", "space": "--key"},
		Example: "  limpet step forget notify --key order/17 --timer remind\n  limpet step forget model --count 2 --run 01978f\n" +
			"  limpet step forget pay --in 1:tool --run 01978f\n  limpet step forget --call 01978f3a-77c1-7e52-9d40-5b1f0c6a2e19 --key order/17 --timer remind",
		RunE: func(cmd *cobra.Command, args []string) error {
			kind, title, nameErr := chooseForgottenStep(req, outer, args)
			owner, next, err := chooseOwnerOfStep(req, key)
			if err := cmp.Or(nameErr, err); err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			if err := c.confirm(yes, input.Line(fmt.Sprintf("forget the %s %q of %s, so that it runs again, even if it or a fallback has paid", kind, title, owner))); err != nil {
				return err
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ForgetStep(ctx, req)
				if err != nil {
					return err
				}
				return c.printResult(map[string]any{"forgotten": title}, "forgot the %s %q; %s", kind, title, strings.ReplaceAll(next, "{}", res.GetRun()))
			})
		},
	}
	cmd.Flags().StringVar(&req.Run, "run", "", "ID of the call that has the step")
	cmd.Flags().StringVar(&key, "key", "", "CLASS/KEY of the timer that has the step")
	cmd.Flags().StringVar(&req.Timer, "timer", "", "name of the timer that has the step")
	cmd.Flags().StringVar(&req.Call, "call", "", "ID of the run of a call of another key, to forget instead of a step")
	cmd.Flags().Int32Var(&req.Count, "count", 1, "2 for the step NAME #2, and so on")
	cmd.Flags().StringArrayVar(&outer, "in", nil, "COUNT:NAME of the outer step, such as 1:tool; repeat it for more, the outermost first")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation; scripts need this flag")
	return cmd
}

// chooseForgottenStep adds the step's name to the request, unless that names a call. kind is "step" or "call".
func chooseForgottenStep(req *limpetv1.ForgetStepRequest, outer, args []string) (kind, title string, err error) {
	switch {
	case req.GetCall() != "" && len(args)+len(outer) == 0 && req.GetCount() == 1:
		return "call", req.GetCall(), nil
	case req.GetCall() != "" || len(args) == 0:
		return "", "", errors.New("name either a step with NAME, --count and --in, or a call of another key with --call")
	}
	for _, step := range outer {
		err = cmp.Or(err, class.CheckOuterStep("--in", step))
	}
	req.Name = limpetv1.JoinStepName(outer, args[0])
	return "step", limpetv1.StepTitle(req.GetName()), err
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
		return "the run " + req.GetRun(), "if the run {} has ended, continue it with `limpet run retry {}`", nil
	case req.GetRun() != "" || key == "" || req.GetTimer() == "":
		return "", "", errors.New("name either a call with --run, or a timer with --key and --timer")
	case !hasSlash:
		return "", "", fmt.Errorf("--key is %q: must be a class, a slash and a key, such as order/17", key)
	}
	return fmt.Sprintf("the timer %q of %s", req.GetTimer(), key), "it runs again in the timer's next attempt", nil
}
