package main

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

var rewriteReference = flag.Bool("rewrite-reference", false, "write the reference of the commands into docs/reference/cli.md")

// TestTheReferenceOfCommandsIsTrue compares docs/reference/cli.md with the help texts of the commands.
func TestTheReferenceOfCommandsIsTrue(t *testing.T) {
	const name = "../../docs/reference/cli.md"
	want := referencePage(t)
	if *rewriteReference {
		if err := os.WriteFile(name, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(name); err != nil || string(got) != want {
		t.Errorf("%s differs from the help texts of the commands (%v); run go test ./cmd/limpet -run TheReferenceOfCommands -rewrite-reference", name, err)
	}
}

const referenceHead = `# Commands

` + "`limpet COMMAND --help`" + ` prints the same information. ` + "`limpet docs man DIR`" + ` writes manual pages. ` + "`limpet completion bash`" + ` (or ` + "`zsh`, `fish`" + `) prints a script that completes
commands, names and IDs in your shell.

## Output

| ` + "`--output`" + ` | format |
|---|---|
| ` + "`table`" + ` | aligned columns, with colours on a terminal unless ` + "`NO_COLOR`" + ` is set |
| ` + "`wide`" + ` | a table with more columns |
| ` + "`json`, `yaml`" + ` | all fields, for programs; the [field names](#json-fields) are stable |
| ` + "`jsonl`" + ` | JSON, with each element of a list on its own line |

` + "`--no-headers`" + ` omits the header row. ` + "`--watch`" + ` refreshes the output until you press Ctrl-C.

You can shorten an ID to any unique prefix. To select a worker, use its name, its identity or its ID.

Commands that delete data ask for confirmation on a terminal. In scripts, they need ` + "`--yes`" + `.

## Exit codes

| code | meaning |
|---|---|
| 0 | success |
| 1 | failure |
| 2 | invalid command, flag, argument or setting; or ` + "`--yes`" + ` is missing |
| 3 | not found |
| 4 | token refused |
| 5 | conflict with the current state |
| 6 | no cluster, no leader, or no answer in time |
| 7 | the run failed (with ` + "`--wait`" + `) |
| 8 | the run was cancelled (with ` + "`--wait`" + `) |

` + "`limpet check`" + ` uses the exit codes of Nagios plugins, and ` + "`limpet agent`" + ` those of its program. ` + "`limpet server`" + ` has [additional codes](../cluster/troubleshooting.md#when-a-node-does-not-start).

## Connection

`

// machineDependentDefaults contains the text to show in place of defaults that depend on the machine.
var machineDependentDefaults = map[string]string{"limpet agent --data-dir": "`~/.local/state/limpet-agent`, or `/var/lib/limpet-agent` for root", "limpet lab run --dir": "`limpet-lab` in the temporary directory"}

func referencePage(t *testing.T) string {
	t.Helper()
	root := newRoot(stdio{strings.NewReader(""), &strings.Builder{}, &strings.Builder{}})
	root.InitDefaultCompletionCmd()
	var b strings.Builder
	b.WriteString(referenceHead + helpToMarkdown(connectionHelp) + "\n" + flagTable(flagRows(root, root.PersistentFlags())))
	var commands []*cobra.Command
	for _, g := range root.Groups() {
		for _, cmd := range root.Commands() {
			if cmd.GroupID == g.ID && cmd.Name() != "help" && cmd.Name() != "completion" {
				commands = appendWithSubcommands(commands, cmd)
			}
		}
	}
	shared := sharedFlags(commands)
	b.WriteString("\n## Shared flags\n\nSeveral commands have these flags. Each of them names its shared flags.\n" + flagTable(shared))
	for _, cmd := range commands {
		describeCommand(&b, cmd, shared)
	}
	b.WriteString("\n## JSON fields\n\nWith `--output json`, the `list` commands print a list of these objects, and the `get` commands print one. Fields that end in `_ms` are times in\nmilliseconds since 1970. Fields that end in `_seconds` are durations.\n")
	messages := readMessages(t)
	names := []string{"RunInfo", "GetRunResponse", "WorkerInfo", "GetWorkerResponse", "PinInfo", "WorkflowInfo", "GetClusterStatusResponse", "AuditInfo", "TokenInfo", "TenantInfo"}
	for i := 0; i < len(names); i++ {
		m := messages[names[i]]
		fmt.Fprintf(&b, "\n### %s\n\n| field | type | description |\n|---|---|---|\n", names[i])
		for _, f := range m {
			fmt.Fprintf(&b, "| `%s` | %s | %s |\n", f.name, f.kind, strings.ReplaceAll(f.comment, "|", `\|`))
			if output.HasJSON(f.name, f.kind == "string") {
				fmt.Fprintf(&b, "| `%s%s` | JSON | The value of `%[1]s`, or `null` if it is empty. |\n", f.name, output.JSONSuffix)
			}
			if _, ok := messages[f.typeName]; ok && !slices.Contains(names, f.typeName) {
				names = append(names, f.typeName)
			}
		}
	}
	return b.String()
}

func appendWithSubcommands(list []*cobra.Command, cmd *cobra.Command) []*cobra.Command {
	if cmd.Hidden {
		return list
	}
	list = append(list, cmd)
	for _, sub := range cmd.Commands() {
		list = appendWithSubcommands(list, sub)
	}
	return list
}

// flagRow is a flag with its row in a table.
type flagRow struct{ name, text string }

// hasSettingsAsFlags reports whether the flags of a command are in docs/reference/settings.md.
func hasSettingsAsFlags(cmd *cobra.Command) bool {
	return cmd.CommandPath() == "limpet server" || cmd.CommandPath() == "limpet config validate"
}

// sharedFlags returns the flags that three or more commands describe alike. If a name has several meanings, it returns
// only the most common one.
func sharedFlags(commands []*cobra.Command) []flagRow {
	uses := map[flagRow]int{}
	for _, cmd := range commands {
		if !hasSettingsAsFlags(cmd) {
			for _, row := range flagRows(cmd, nonGlobalFlags(cmd)) {
				uses[row]++
			}
		}
	}
	maps.DeleteFunc(uses, func(_ flagRow, n int) bool { return n < 3 })
	rows := slices.SortedFunc(maps.Keys(uses), func(a, b flagRow) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(uses[b], uses[a]), cmp.Compare(a.text, b.text))
	})
	return slices.CompactFunc(rows, func(a, b flagRow) bool { return a.name == b.name })
}

// describeCommand writes the documentation of a command. It only names the flags in shared.
func describeCommand(b *strings.Builder, cmd *cobra.Command, shared []flagRow) {
	long := cmd.Long
	if long == "" {
		long = cmd.Short + "."
	}
	fmt.Fprintf(b, "\n## %s\n\n%s", cmd.CommandPath(), helpToMarkdown(long))
	if isLeaf := cmd.Runnable() && !cmd.HasSubCommands(); isLeaf || cmd.HasAvailableLocalFlags() {
		fmt.Fprintf(b, "\n```\n%s\n```\n", cmd.UseLine())
	}
	if cmd.Example != "" {
		fmt.Fprintf(b, "\n```sh\n%s\n```\n", strings.ReplaceAll(strings.TrimPrefix(cmd.Example, "  "), "\n  ", "\n"))
	}
	if hasSettingsAsFlags(cmd) {
		b.WriteString("\nThe flags are `--config FILE` and the [settings of a node](settings.md).\n")
		return
	}
	var own []flagRow
	var names []string
	for _, row := range flagRows(cmd, nonGlobalFlags(cmd)) {
		if slices.Contains(shared, row) {
			names = append(names, "`--"+row.name+"`")
		} else {
			own = append(own, row)
		}
	}
	b.WriteString(flagTable(own))
	if len(names) > 0 {
		b.WriteString("\n[Shared flags](#shared-flags): " + strings.Join(names, ", ") + "\n")
	}
}

func flagRows(cmd *cobra.Command, flags *pflag.FlagSet) (rows []flagRow) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		name, usage := pflag.UnquoteUsage(f)
		value := f.DefValue
		if slices.Contains([]string{"", "false", "0", "0s", "[]"}, value) {
			value = ""
		} else {
			value = "`" + value + "`"
		}
		if said, ok := machineDependentDefaults[cmd.CommandPath()+" --"+f.Name]; ok {
			value = said
		}
		text := "--" + f.Name
		if name != "" && f.NoOptDefVal == "" {
			text += " " + name
		}
		if f.Shorthand != "" {
			text = "-" + f.Shorthand + ", " + text
		}
		rows = append(rows, flagRow{f.Name, fmt.Sprintf("| `%s` | %s | %s |\n", text, value, strings.ReplaceAll(usage, "|", `\|`))})
	})
	return rows
}

func flagTable(rows []flagRow) string {
	if len(rows) == 0 {
		return ""
	}
	var b strings.Builder
	for _, row := range rows {
		b.WriteString(row.text)
	}
	return "\n| flag | default | description |\n|---|---|---|\n" + b.String()
}

// helpToMarkdown converts a help text to Markdown. Indented lines become a code block, because they are aligned.
func helpToMarkdown(text string) string {
	var b strings.Builder
	for i, part := range strings.Split(strings.TrimSpace(text), "\n\n") {
		if i > 0 {
			b.WriteString("\n")
		}
		var flowing, aligned []string
		for line := range strings.SplitSeq(part, "\n") {
			if strings.HasPrefix(line, "  ") {
				aligned = append(aligned, line)
			} else {
				flowing = append(flowing, line)
			}
		}
		if len(flowing) > 0 {
			b.WriteString(strings.Join(flowing, "\n") + "\n")
		}
		if len(aligned) > 0 {
			if len(flowing) > 0 {
				b.WriteString("\n")
			}
			b.WriteString("```\n" + strings.Join(aligned, "\n") + "\n```\n")
		}
	}
	return b.String()
}

type messageFieldInfo struct{ name, kind, typeName, comment string }

var (
	messageStart = regexp.MustCompile(`^message (\w+) \{`)
	messageField = regexp.MustCompile(`^\s+(repeated |optional )?([\w.]+) (\w+) = \d+;`)
)

// readMessages reads the fields of all messages from the .proto files, because the generated code does not contain
// their comments.
func readMessages(t *testing.T) map[string][]messageFieldInfo {
	t.Helper()
	files, err := filepath.Glob("../../api/limpet/v1/*.proto")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	out := map[string][]messageFieldInfo{}
	for _, file := range files {
		message, about := "", []string{}
		for line := range strings.Lines(readLine(file)) {
			if m := messageStart.FindStringSubmatch(line); m != nil {
				message, about = m[1], nil
			} else if text, ok := strings.CutPrefix(strings.TrimSpace(line), "// "); ok {
				about = append(about, text)
			} else if m := messageField.FindStringSubmatch(line); m != nil {
				kind := m[2]
				if m[1] == "repeated " {
					kind = "list of " + kind
				}
				out[message] = append(out[message], messageFieldInfo{m[3], kind, m[2], strings.Join(about, " ")})
				about = nil
			} else {
				about = nil
			}
		}
	}
	return out
}
