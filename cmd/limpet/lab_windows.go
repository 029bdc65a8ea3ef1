package main

import "github.com/spf13/cobra"

// newFaultLab returns no commands, because the fault lab needs the signals of Unix.
func newFaultLab(stdio) []*cobra.Command { return nil }
