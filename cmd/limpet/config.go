package main

import (
	"fmt"
	"os"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
)

func newConfig(io stdio) *cobra.Command {
	cmd := &cobra.Command{Use: "config", Short: "Check the settings of a node"}
	s := defaultSettings()
	var file string
	validate := &cobra.Command{
		Use: "validate", Short: "Check settings without starting the node",
		Long: `Check settings without starting the node. The command reads flags, environment variables and the file as ` + "`limpet server`" + ` does,
and prints each value that it has read, with its source.

The command also fails for mistakes with which a node would start after a warning, such as a setting without a value.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.read(cmd, file); err != nil {
				return err
			}
			if _, err := io.out.Write(s.formatSettings(false)); err != nil {
				return fmt.Errorf("print the settings: %w", err)
			}
			if err := s.validate(); err != nil {
				return s.withWarnings(err)
			}
			for _, text := range s.warnings {
				_, _ = fmt.Fprintln(io.err, "limpet: warning: "+text)
			}
			_, err := fmt.Fprintln(io.out, "the settings are valid")
			return err
		},
	}
	validate.Flags().StringVar(&file, "config", "", "YAML file with settings")
	s.bind(validate.Flags())
	cmd.AddCommand(validate)
	return cmd
}

// read loads the settings of a command from its flags, the environment and the settings file.
func (s *settings) read(cmd *cobra.Command, file string) error {
	if err := s.rejectClientFlags(cmd); err != nil {
		return err
	}
	s.checkVariableNames(os.Environ())
	if err := s.load(cmd.Flags(), file, os.LookupEnv); err != nil {
		return s.withWarnings(err)
	}
	return nil
}

// validate makes all checks that a node makes before it starts. Unlike a node, it returns an error for mistakes too.
func (s *settings) validate() error {
	if err := s.check(); err != nil {
		return err
	}
	if _, err := s.clusterConfig(); err != nil {
		return err
	}
	if _, err := s.oidcConfig(); err != nil {
		return err
	}
	if _, err := s.loadCertificate(hclog.NewNullLogger()); err != nil {
		return err
	}
	if s.mistakes > 0 {
		return fmt.Errorf("the settings have %d mistake(s); a node would start with them, but log a warning", s.mistakes)
	}
	return nil
}
