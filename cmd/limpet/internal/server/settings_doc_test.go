package server

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

var rewriteSettings = flag.Bool("rewrite-settings", false, "write the list of settings into docs/reference/settings.md")

// TestTheListOfSettingsIsTrue compares docs/reference/settings.md with the settings of the program.
func TestTheListOfSettingsIsTrue(t *testing.T) {
	const name = "../../../../docs/reference/settings.md"
	want := settingsPage()
	if *rewriteSettings {
		if err := os.WriteFile(name, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(name); err != nil || string(got) != want {
		t.Errorf("%s differs from the settings (%v); run go test ./cmd/limpet/internal/server -run TheListOfSettings -rewrite-settings", name, err)
	}
}

func settingsPage() string {
	var out strings.Builder
	intro, notes := parseSettingNotes()
	out.WriteString(`# Settings of a node

Each setting is a flag of ` + "`limpet server`" + `, an environment variable, and a key in the YAML file that you pass with ` + "`--config`" + `. For example, ` + "`data-dir`" + ` is
` + "`--data-dir`, `LIMPET_DATA_DIR` or `data-dir:`" + `. If a setting is given more than once, the flag is used, then the variable, then the file.

` + intro + `

| setting | default | description |
|---|---|---|
`)
	// The defaults of these settings depend on the machine.
	own := map[string]string{"name": "the machine's name"}
	flags := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	flags.SortFlags = false
	DefaultSettings().Bind(flags)
	flags.VisitAll(func(f *pflag.Flag) {
		value := f.DefValue
		if said, ok := own[f.Name]; ok {
			value = said
		} else if value != "" && value != "[]" {
			value = "`" + value + "`"
		} else {
			value = ""
		}
		text := f.Usage
		if notes[f.Name] != "" {
			text += ". " + notes[f.Name]
		}
		fmt.Fprintf(&out, "| `%s` | %s | %s |\n", f.Name, value, strings.ReplaceAll(text, "|", `\|`))
	})
	return out.String()
}

// parseSettingNotes returns the introduction of [SettingNotes], and its notes by the name of their setting.
func parseSettingNotes() (intro string, notes map[string]string) {
	intro, list, _ := strings.Cut(SettingNotes, "\n\n")
	notes, name := map[string]string{}, ""
	for line := range strings.Lines(list) {
		text := strings.TrimSpace(line)
		if !strings.HasPrefix(line, "   ") {
			name, text, _ = strings.Cut(text, " ")
		}
		notes[name] = strings.TrimSpace(notes[name] + " " + strings.TrimSpace(text))
	}
	return intro, notes
}
