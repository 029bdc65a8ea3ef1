package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"
)

var revisionMember = regexp.MustCompile(`,"revision":"[^"]+"`)

// withoutRevisions returns the lines of an export without the members that differ after each import.
func withoutRevisions(lines string) string { return revisionMember.ReplaceAllString(lines, "") }

func TestReplaceAcceptsOnlyUnchangedKeys(t *testing.T) {
	t.Parallel()
	_, want := startKeyCommands(t)
	line := func(key string, n int) string {
		return fmt.Sprintf(`{"class":"acct","key":%q,"state":{"n":%d}}`+"\n", key, n)
	}
	export := func() string { return want(exitOK, "", "", "key", "export", "acct") }
	replace := []string{"key", "import", "--replace"}
	force := []string{"key", "import", "--replace", "--force"}
	long := `{"class":"acct","key":"c","state":{"n":1},"lists":{"l":[` + strings.Repeat(`"some words",`, 40_000) + `"end"]}}` + "\n"
	want(exitOK, "imported 3 key", line("a", 1)+line("b", 1)+long, replace...)
	want(exitConflict, "line 1: acct/a has stored data, and its line has no revision", line("a", 2), replace...)
	want(exitUsage, "--replace --force", line("a", 2), "key", "import", "--force")

	// A migration stops after two keys, and is repeated.
	edited := strings.ReplaceAll(export(), `"n":1`, `"n":100`)
	want(exitOK, "imported 2 key", strings.Join(strings.SplitAfter(edited, "\n")[:2], ""), replace...)
	want(exitConflict, "continue with --from-line 3", edited, replace...)
	want(exitOK, "imported 1 key", edited, append(replace, "--from-line=3")...)
	migrated := export()
	if withoutRevisions(migrated) != withoutRevisions(edited) {
		t.Errorf("after the migration, the export is %.300s", migrated)
	}
	want(exitConflict, "may have been used since", strings.Replace(migrated, `"state"`, `"expires":"2001-01-01T00:00:00Z","state"`, 1), replace...)
	tomorrow := time.Now().AddDate(0, 0, 1).UTC().Format(time.RFC3339)
	want(exitOK, `1 key(s), such as "acct/a", expire later`, strings.Replace(migrated, `"state"`, `"expires":"`+tomorrow+`","state"`, 1), replace...)
	migrated = export()

	want(exitOK, "imported 1 key", line("b", 7), force...)
	want(exitOK, "deleted 1 key", "", "key", "delete", "acct/c", "--yes")
	before := export()
	want(exitConflict, "line 2: acct/b has changed since its export; line 3: acct/c was deleted after its export", migrated, replace...)
	if after := export(); after != before {
		t.Errorf("a refused import has changed %s to %.300s", before, after)
	}
	want(exitOK, "imported 3 key", strings.ReplaceAll(migrated, `"acct"`, `"copy"`), replace...)
	want(exitOK, "imported 3 key", migrated, force...)

	_, inOther := startKeyCommands(t)
	inOther(exitOK, "imported 3 key", migrated, replace...)
	inOther(exitConflict, "no revision of this key in this cluster", migrated, replace...)
}
