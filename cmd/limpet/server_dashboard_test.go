package main

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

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
			if err != nil || !cmd.Runnable() || len(rest) > 0 && !strings.HasPrefix(rest[0], "-") && strings.ToLower(rest[0]) == rest[0] && cmd.HasSubCommands() {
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
