package main

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

func newServer(io stdio) *cobra.Command {
	s := server.DefaultSettings()
	var file string
	options := &server.Options{Version: version(), Log: io.err, SignalCopyTime: signalCopyTime}
	options.Abort = func(err error) { os.Exit(exitCodeOf(addFaultExitCode(err))) }
	cmd := &cobra.Command{
		Use: "server", Short: "Run one node of a cluster",
		Long: "Run one node of a cluster.\n\nEach setting is read from its flag, an environment variable, the YAML file given with --config, or its default, in this order.\nFor example, the setting data-dir is --data-dir, LIMPET_DATA_DIR, or the line `data-dir: VALUE`.\n\n" + server.SettingNotes,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.Read(cmd, file); err != nil {
				return addFaultExitCode(err)
			}
			return addFaultExitCode(server.Run(cmd.Context(), s, options))
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "YAML file with settings")
	s.Bind(cmd.Flags())
	options.Lab.Bind(cmd.Flags())
	return cmd
}

func newConfig(io stdio) *cobra.Command {
	cmd := &cobra.Command{Use: "config", Short: "Check the settings of a node"}
	s := server.DefaultSettings()
	var file string
	validate := &cobra.Command{
		Use: "validate", Short: "Check settings without starting the node",
		Long: `Check settings without starting the node. The command reads flags, environment variables and the file as ` + "`limpet server`" + ` does,
and prints each value that it has read, with its source.

The command also fails for mistakes with which a node would start after a warning, such as a setting without a value.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.Read(cmd, file); err != nil {
				return addFaultExitCode(err)
			}
			if _, err := io.out.Write(s.Format(false)); err != nil {
				return fmt.Errorf("print the settings: %w", err)
			}
			if err := s.Validate(); err != nil {
				return addFaultExitCode(err)
			}
			for _, text := range s.Warnings {
				_, _ = fmt.Fprintln(io.err, "limpet: warning: "+text)
			}
			_, err := fmt.Fprintln(io.out, "the settings are valid")
			return err
		},
	}
	validate.Flags().StringVar(&file, "config", "", "YAML file with settings")
	s.Bind(validate.Flags())
	cmd.AddCommand(validate)
	return cmd
}

func newKeygen(io stdio) *cobra.Command {
	return &cobra.Command{
		Use: "keygen", Short: "Generate a cluster key, the shared secret of all nodes", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			key, err := devcluster.NewKey()
			if err != nil {
				return err
			}
			(&client{io: io}).restrictOutput("cluster key")
			_, err = fmt.Fprintln(io.out, key)
			return err
		},
	}
}
