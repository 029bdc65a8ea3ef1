package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/shell"
)

const rootHelp = `Limpet sends work to the worker that has its state. There are two ways to say what belongs together:
a class with a key, and a sticky workflow (SOFT or HARD, with Hatchet's SDKs unchanged).

  Start:      limpet dev                     start a cluster of three nodes on this machine
              limpet dev -- python chat.py   also run your worker, and restart it when you save a file
              limpet dev --demo              also start sample workers and runs
  Classes:    limpet call CLASS/KEY METHOD [ARGUMENT] | limpet key get CLASS/KEY | limpet class list
  Workflows:  limpet run trigger WORKFLOW | limpet run get RUN | limpet run list
  Inspect:    limpet worker list | limpet cluster status
              limpet explain [ID]            show why a key, run or worker waits, and what to do
  Operate:    limpet server --config FILE    start one node of a production cluster
              limpet agent --help            how to start a worker program, and restart it if it fails
              limpet worker drain WORKER | limpet snapshot save FILE | limpet cluster transfer-leader
`

// groupAnnotation is the annotation of commands that only contain other commands.
const groupAnnotation = "only-group"

// helpWidth is the maximum width of help texts.
const helpWidth = 110

// addHelp sets the functions that print the help and usage of root and all its subcommands. It also adds the help topic
// "connection".
func addHelp(root *cobra.Command) {
	ordinary := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd == root {
			// Don't use cobra's own flag --version, because it runs a text/template. The linker would then keep every
			// exported method, and the program would grow by a fifth.
			if version, _ := root.Flags().GetBool("version"); version {
				cmd.Print(readBuildInfo())
				return
			}
			cmd.Print(rootUsageText(root))
			return
		}
		ordinary(cmd, args)
	})
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		text := usageText(cmd)
		if cmd == root {
			text = rootUsageText(root)
		}
		if _, err := fmt.Fprint(cmd.OutOrStderr(), text); err != nil {
			return fmt.Errorf("print the usage: %w", err)
		}
		return nil
	})
	root.AddCommand(&cobra.Command{Use: "connection", Short: "How commands find the cluster and the token", Long: connectionHelp + "\n\nFlags of all commands that connect to a cluster:\n" + root.PersistentFlags().FlagUsagesWrapped(helpWidth)})
}

// rootUsageText returns the output of `limpet` and `limpet --help`. It fits a small terminal.
func rootUsageText(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString(rootHelp + "\n")
	for _, g := range root.Groups() {
		var names []string
		for _, cmd := range root.Commands() {
			if cmd.GroupID == g.ID && cmd.IsAvailableCommand() {
				names = append(names, cmd.Name())
			}
		}
		fmt.Fprintf(&b, "%-10s%s\n", g.Title, strings.Join(names, " "))
	}
	b.WriteString(`
Flags:    --context C  --addr host:7077  --token-file F  -o ` + strings.Join(output.Formats(), "|") + `
More:     limpet COMMAND --help | limpet help connection | limpet completion --help
`)
	return b.String()
}

// usageText returns the part of the help below the description of a command.
func usageText(cmd *cobra.Command) string {
	var b strings.Builder
	section := func(title, text string) {
		if text = strings.TrimRight(text, "\n"); text != "" {
			fmt.Fprintf(&b, "\n%s:\n%s\n", title, text)
		}
	}
	line := cmd.UseLine()
	switch {
	case cmd.HasAvailableSubCommands() && cmd.Runnable() && cmd.Annotations[groupAnnotation] == "":
		line += "\n  " + cmd.CommandPath() + " COMMAND"
	case cmd.HasAvailableSubCommands():
		line = cmd.CommandPath() + " COMMAND"
	}
	fmt.Fprintf(&b, "Usage:\n  %s\n", line)
	section("Examples", cmd.Example)
	var below strings.Builder
	for _, x := range cmd.Commands() {
		if x.IsAvailableCommand() {
			fmt.Fprintf(&below, "  %-*s  %s\n", cmd.NamePadding(), x.Name(), x.Short)
		}
	}
	section("Commands", below.String())
	section("Flags", nonGlobalFlags(cmd).FlagUsagesWrapped(helpWidth))
	if connectsToCluster(cmd) {
		b.WriteString("\nFor the flags that select the cluster, the token and the output format, see `limpet help connection`.\n")
	}
	return b.String()
}

// nonGlobalFlags returns the flags of a command and of its parents, without the flags that all commands have.
func nonGlobalFlags(cmd *cobra.Command) *pflag.FlagSet {
	out := pflag.NewFlagSet(cmd.Name(), pflag.ContinueOnError)
	out.SortFlags = false
	for _, set := range []*pflag.FlagSet{cmd.LocalFlags(), cmd.InheritedFlags()} {
		set.VisitAll(func(f *pflag.Flag) {
			if cmd.Root().PersistentFlags().Lookup(f.Name) != f && out.Lookup(f.Name) == nil {
				out.AddFlag(f)
			}
		})
	}
	return out
}

// connectsToCluster reports whether a command connects to a cluster. If so, its help mentions the flags for the
// connection.
func connectsToCluster(cmd *cobra.Command) bool {
	top := cmd
	for top.HasParent() && top.Parent().HasParent() {
		top = top.Parent()
	}
	switch top.Name() {
	case "dev", "server", "lab", "config", "keygen", "completion", "help":
		return false
	}
	return !cmd.HasAvailableSubCommands()
}

// commandWithValue returns a command line for users to copy. It replaces {} in line with value, and quotes the value for the
// shell.
func commandWithValue(line, value string) string {
	return output.OnOneLine(shell.Fill(line, func(string) string { return value }))
}

func newDocs(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "docs", Short: "Generate documentation"}
	cmd.AddCommand(&cobra.Command{
		Use: "man DIR", Short: "Write a manual page for each command to a directory", Args: cobra.ExactArgs(1),
		Example: "  limpet docs man /usr/local/share/man/man1 && man limpet-run-list",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil { //nolint:gosec // all users read manuals
				return &exitError{code: exitUsage, err: fmt.Errorf("DIR is %q: %w", args[0], err)}
			}
			root := cmd.Root()
			root.DisableAutoGenTag, root.Long = true, rootHelp // without the date, so that the same version always writes the same pages
			head := &doc.GenManHeader{Title: "LIMPET", Section: "1", Source: "limpet " + release, Manual: "Limpet"}
			if err := doc.GenManTree(root, head, args[0]); err != nil {
				return fmt.Errorf("write the manual pages: %w", err)
			}
			pages, err := os.ReadDir(args[0])
			if err != nil {
				return fmt.Errorf("read the manual pages: %w", err)
			}
			return c.printResult(map[string]any{"dir": args[0], "pages": len(pages)}, "wrote %d manual pages to %s", len(pages), args[0])
		},
	})
	return cmd
}
