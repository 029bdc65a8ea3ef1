package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// Some files can't import a list of allowed values, or describe each value in their own words. They must contain the
// same values as the list, in any order.
func TestCopiesOfListsAreComplete(t *testing.T) {
	const (
		openAPI, views = "api/openapi.yaml", "web/src/views/"
		// Patterns for one value.
		word, quoted, firstCell = `\b(?:or|(\w+))\b`, `'(\w+)'`, "(?m)^\\| `(\\w+)`"
		onLostTable             = "(?m)^\\| `on_lost` \\|.*\n((?:\\|.*\n)+)"
	)
	onLost, roles, modes := definition.OnLostNames(), choice.Names(auth.Roles()), choice.Names(state.Modes())
	sources, authTypes := choice.EnumNames(limpetv1.WebhookSource_name), choice.EnumNames(limpetv1.WebhookAuthType_name)
	for _, c := range []struct {
		want []string
		file string
		// The group of the pattern list matches each copy in the file. The group of value matches each value in a copy.
		list, value string
	}{
		{onLost, "client/run.go", `(?s)// Values of \[OnLost\]\.(.*?)\n\)`, `OnLost = "(\w+)"`},
		{onLost, "cmd/limpet/workflow.go", `((?:\n  on_lost=.*)+)`, `on_lost=(\w+)`},
		{onLost, openAPI, `onLost:[^\[]*enum: \[(.*?)\]`, word},
		{onLost, views + "workflows.tsx", `(?s)const policies\b.*?= \{(.*?)\n\};`, `(\w+): \{`},
		{onLost, "api/limpet/v1/admin.proto", `HARD runs when their worker is lost: (.*)`, word},
		{onLost, "docs/workflows/sticky-workflows.md", onLostTable, firstCell},

		{roles, views + "settings.tsx", `name: 'role'.*?options: \[(.*?)\]`, quoted},
		{server.DashboardRoles(), "web/src/lib/api.ts", `const ranks.*= \{(.*)\}`, `(\w+):`},
		{server.DashboardRoles(), "cmd/limpet/internal/server/settings.go", `ROLE is (.*?)\.`, word},

		{modes, openAPI, `\bmode: \{type: string, enum: \[(.*?)\]`, word},
		{modes, "fsm/say/sentence.go", `cause.ModeUnknown:.*"must be (.*)"`, word},
		{choice.Names(runfilter.AllStatuses()), openAPI, `(?:\bStatus:|workflowRunStatuses,).*enum: \[(.*?)\]`, word},
		{definition.WindowNames(), "cmd/limpet/ratelimit.go", `"window: (.*)"`, `\b(?:or|days|([a-z]+))\b`},
		{definition.WindowNames(), views + "limits.tsx", `const windows = \[(.*)\]`, quoted},

		{sources, openAPI, `WebhookSource:.*enum: \[(.*?)\]`, word},
		{sources, views + "triggers.tsx", `(?s)const senders\b.*?= \{(.*?)\n\};`, `(\w+): \{`},
		{authTypes, openAPI, `authType:.*enum: \[(.*?)\]`, word},
		{authTypes, views + "triggers.tsx", `name: 'authType'.*?options: \[(.*?)\]`, quoted},
		{choice.EnumNames(limpetv1.WebhookAlgorithm_name), openAPI, `algorithm:.*enum: \[(.*?)\]`, word},
		{choice.EnumNames(limpetv1.WebhookEncoding_name), openAPI, `encoding:.*enum: \[(.*?)\]`, word},
	} {
		text, err := os.ReadFile(filepath.Join("..", "..", c.file))
		if err != nil {
			t.Fatal(err)
		}
		copies := matchedGroups(c.list, string(text))
		if len(copies) == 0 {
			t.Errorf("%s has no match for %s", c.file, c.list)
		}
		want := slices.Sorted(slices.Values(c.want))
		for _, list := range copies {
			if got := slices.Sorted(slices.Values(matchedGroups(c.value, list))); !slices.Equal(got, want) {
				t.Errorf("%s lists %q, want %q", c.file, got, want)
			}
		}
	}
}

// matchedGroups returns the text of the first group in each match of a pattern, unless that text is empty.
func matchedGroups(pattern, text string) (groups []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		if match[1] != "" {
			groups = append(groups, match[1])
		}
	}
	return groups
}

// The dashboard shows commands for users to copy. The program must accept all of them.
func TestTheDashboardNamesCommandsThatExist(t *testing.T) {
	t.Parallel()
	calls := regexp.MustCompile(`\bcli\('([a-z -]+)'(?:, \[[^\]]*\](?:, \{([^}]*)\})?)?`)
	texts := regexp.MustCompile(`['"<>]limpet ([a-z][^'"<>]*)`)
	flag := regexp.MustCompile(`(?:^|[ ,{])--?([a-z][a-z-]*)`)
	found := 0
	err := fs.WalkDir(os.DirFS("../../web/src"), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".tsx") {
			return err
		}
		text, err := os.ReadFile("../../web/src/" + name)
		if err != nil {
			return err
		}
		check := func(command string, flags []string) {
			found++
			cmd, rest, err := newRoot(stdio{}).Find(strings.Fields(command))
			namesSubcommand := len(rest) > 0 && !strings.HasPrefix(rest[0], "-") && strings.ToLower(rest[0]) == rest[0]
			if err != nil || !cmd.Runnable() || (namesSubcommand && cmd.HasSubCommands()) {
				t.Errorf("%s names `limpet %s`, which does not exist (%v)", name, command, err)
				return
			}
			for _, f := range flags {
				if cmd.Flag(f) == nil && cmd.InheritedFlags().Lookup(f) == nil {
					t.Errorf("%s names `limpet %s --%s`, which has no such flag", name, command, f)
				}
			}
		}
		for _, m := range calls.FindAllStringSubmatch(string(text), -1) {
			var flags []string
			for part := range strings.SplitSeq(m[2], ",") {
				if key, _, _ := strings.Cut(strings.TrimSpace(part), ":"); key != "" {
					flags = append(flags, strings.Trim(key, "'"))
				}
			}
			check(m[1], flags)
		}
		for _, m := range texts.FindAllStringSubmatch(string(text), -1) {
			var flags []string
			for _, f := range flag.FindAllStringSubmatch(m[1], -1) {
				flags = append(flags, f[1])
			}
			command, _, _ := strings.Cut(m[1], " --")
			check(command, flags)
		}
		return nil
	})
	if err != nil || found < 20 {
		t.Errorf("found %d commands, want 20 or more: %v", found, err)
	}
}
