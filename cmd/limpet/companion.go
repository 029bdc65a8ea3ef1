package main

import (
	"context"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/client/companion"
)

// newCompanion returns the command that the Python and TypeScript libraries start beside each worker.
func newCompanion(io stdio) *cobra.Command {
	return &cobra.Command{
		Use: "companion", Hidden: true, Args: cobra.NoArgs, Short: "Report the end of a Python or TypeScript worker",
		Long: `Report the end of a Python or TypeScript worker, and take part in gossip for it.

The libraries start this command beside each worker, unless LIMPET_COMPANION is false. Don't run it yourself.`,
		// All settings come from the library, so the user's settings for the command line are not checked.
		PersistentPreRun: func(*cobra.Command, []string) {},
		RunE: func(cmd *cobra.Command, _ []string) error {
			// A service manager signals all processes of a service, and the worker needs its companion during the hand-over.
			signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
			return companion.Run(context.WithoutCancel(cmd.Context()), io.in, io.out, version())
		},
	}
}
