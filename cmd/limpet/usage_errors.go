package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/flagvalue"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// checkAllArgs makes a command and its subcommands reject wrong arguments with exitUsage. For an unknown subcommand,
// the error suggests similar names, or lists all subcommands if no name is similar.
func checkAllArgs(cmd *cobra.Command) {
	if check := cmd.Args; check != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			err := check(cmd, args)
			if err == nil {
				return nil
			}
			switch names := requiredArgs(cmd); {
			case !isArgCountError(err, cmd, args, len(names)): // keep the error, because it is not about the number of arguments
			case len(args) < len(names):
				err = fmt.Errorf("%s is missing", names[len(args)])
			case len(args) > len(names) && cmd.HasAvailableSubCommands():
				return &exitError{code: exitUsage, err: errors.New(unknownCommandText(cmd, args[len(names)]))}
			case len(args) > len(names):
				err = fmt.Errorf("unexpected argument %q", args[len(names)])
			}
			return &exitError{code: exitUsage, err: fmt.Errorf("%w; usage: %s", err, cmd.UseLine())}
		}
	}
	if cmd.HasSubCommands() && !cmd.Runnable() {
		cmd.Args = cobra.ArbitraryArgs
		cmd.DisableFlagsInUseLine = true
		if cmd.Annotations == nil {
			cmd.Annotations = map[string]string{}
		}
		cmd.Annotations[groupAnnotation] = "yes"
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cmd.Help()
			}
			return &exitError{code: exitUsage, err: errors.New(unknownCommandText(cmd, args[0]))}
		}
	}
	for _, c := range cmd.Commands() {
		checkAllArgs(c)
	}
}

// requiredArgs returns the names of the required arguments from the usage line of a command.
func requiredArgs(cmd *cobra.Command) []string {
	words := strings.Fields(cmd.Use)[1:]
	for i, w := range words {
		if strings.ContainsAny(w[:1], "-[(") {
			return words[:i]
		}
	}
	return words
}

// isArgCountError reports whether err is cobra's error for a wrong number of arguments.
func isArgCountError(err error, cmd *cobra.Command, args []string, want int) bool {
	for _, check := range []cobra.PositionalArgs{cobra.NoArgs, cobra.ExactArgs(want)} {
		if e := check(cmd, args); e != nil && e.Error() == err.Error() {
			return true
		}
	}
	return false
}

// checkInput reads the files that flags name, and returns an error if an argument or flag contains text that can't be
// sent to a node.
func checkInput(cmd *cobra.Command, args []string) error {
	if err := readFiles(cmd); err != nil {
		return err
	}
	var errs []error
	names := requiredArgs(cmd)
	for i, arg := range args {
		name := "argument " + strconv.Itoa(i+1)
		if i < len(names) {
			name = names[i]
		}
		errs = append(errs, input.Text(name, arg, math.MaxInt32))
	}
	cmd.Flags().Visit(func(f *pflag.Flag) { errs = append(errs, input.Text("--"+f.Name, f.Value.String(), math.MaxInt32)) })
	if err := cmp.Or(errs...); err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	return nil
}

// flagError adds the exit code for wrong usage to an error about a flag. It also adds a hint: which values the flag
// accepts, which flag has a similar name, or how to list all flags.
func flagError(cmd *cobra.Command, err error) error {
	if e, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		if want := flagvalue.Expected(e); want != "" {
			err = fmt.Errorf("--%s is %q: %s", e.GetFlag().Name, e.GetValue(), want)
		}
	} else if e, ok := errors.AsType[*pflag.NotExistError](err); ok {
		next := "to list all flags, use `" + cmd.CommandPath() + " --help`"
		if near := similarFlag(cmd, e.GetSpecifiedName()); near != "" && e.GetSpecifiedShortnames() == "" {
			next = "did you mean --" + near + "?"
		}
		err = fmt.Errorf("%w; %s", err, next)
	}
	return &exitError{code: exitUsage, err: err}
}

// similarFlag returns the name of a flag that is similar to typed, or "".
func similarFlag(cmd *cobra.Command, typed string) string {
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, f.Name)
		}
	})
	return input.Closest(typed, names)
}

func unknownCommandText(group *cobra.Command, got string) string {
	var names []string
	for _, c := range group.Commands() {
		if c.IsAvailableCommand() && c.Name() != "help" {
			names = append(names, c.Name())
		}
	}
	slices.Sort(names)
	const likeness = 2 // number of wrong letters to tolerate
	group.SuggestionsMinimumDistance = likeness
	if near := group.SuggestionsFor(got); len(near) > 0 {
		return fmt.Sprintf("unknown command %q; did you mean `%s %s`?", got, group.CommandPath(), strings.Join(near, "` or `"+group.CommandPath()+" "))
	}
	return fmt.Sprintf("unknown command %q; available commands: %s", got, strings.Join(names, ", "))
}

// replaceFieldName replaces the name of a request field at the start of a node's error with the name of the flag or
// argument. Annotations of the command contain the names that differ.
func replaceFieldName(cmd *cobra.Command, text, field string) string {
	if field == "" || !strings.HasPrefix(text, field+" ") {
		return text
	}
	word, ok := cmd.Annotations[field]
	if flag := strings.ReplaceAll(field, "_", "-"); !ok && cmd.Flags().Lookup(flag) != nil {
		word = "--" + flag
	}
	if word == "" {
		return text
	}
	return word + text[len(field):]
}
