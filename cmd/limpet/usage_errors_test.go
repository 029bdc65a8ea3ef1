package main

import (
	"errors"
	"io"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/flagvalue"
)

func TestExpectedValue(t *testing.T) {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.SetOutput(io.Discard)
	f.Int32("n", 0, "")
	f.Duration("wait", 0, "")
	f.Bool("yes", false, "")
	for _, c := range []struct{ arg, want string }{
		{"--n=x", "must be a whole number"},
		{"--n=99999999999", "must be a whole number from -2147483648 to 2147483647"},
		{"--wait=soon", "must be a duration, for example 500ms, 30s, 10m or 1h"},
		{"--yes=perhaps", "must be true or false"},
	} {
		e, ok := errors.AsType[*pflag.InvalidValueError](f.Parse([]string{c.arg}))
		if !ok || flagvalue.Expected(e) != c.want {
			t.Errorf("%s: %v, want %q", c.arg, e, c.want)
		}
	}
}

// newRoot returns the root command with all its subcommands.
func newRoot(io stdio) *cobra.Command {
	root, _ := newCommandTree(io)
	return root
}
