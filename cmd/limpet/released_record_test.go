package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file writes the records that released_test.go reads. `make record-release` runs those tests with the flag below, in
// the source of the release.

var recordDir = flag.String("record-release", "", "write the records of this build into this directory")

// writeRecord writes a record of this build if the flag -record-release is set.
func writeRecord(t *testing.T, file string, lines []string) {
	t.Helper()
	if *recordDir == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(*recordDir, file), []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// describeCommands returns the lines of commands.txt for a command and its subcommands.
func describeCommands(cmd *cobra.Command) []string {
	lines := []string{cmd.CommandPath()}
	cmd.InitDefaultHelpFlag()
	cmd.InitDefaultVersionFlag()
	host, _ := os.Hostname()
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		value := f.Value.String()
		if f.Name == "name" && value != "" && strings.HasPrefix(strings.ToLower(host), strings.ToLower(value)) {
			value = "(this host)"
		}
		lines = append(lines, fmt.Sprintf("%s --%s %q %s %q", cmd.CommandPath(), f.Name, f.Shorthand, f.Value.Type(), value))
	})
	for _, sub := range cmd.Commands() {
		lines = append(lines, describeCommands(sub)...)
	}
	return lines
}

// commandsWithJSON returns the commands for json.txt: those in the earlier records, and newer ones. It includes some that
// print no JSON.
func commandsWithJSON(records map[string][]string) []string {
	commands := map[string]bool{"class list": true, "class get CLASS": true, "key list --stored CLASS": true, "call CLASS/KEY METHOD": true}
	for _, args := range nodeCommands() {
		commands[strings.Join(args, " ")] = true
	}
	for _, lines := range records {
		for _, line := range lines {
			command, _, _ := strings.Cut(line, ": ")
			commands[command] = true
		}
	}
	return slices.Sorted(maps.Keys(commands))
}
