package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestClassAndKeySelectOneKey(t *testing.T) {
	t.Parallel()
	_, want := startKeyCommands(t)
	var lines strings.Builder
	for _, key := range []string{"17", "170", "2"} {
		fmt.Fprintf(&lines, `{"class":"acct","key":%q,"state":{}}`+"\n", key)
	}
	want(exitOK, "imported 3 key", lines.String(), "key", "import")
	keyInOutput := regexp.MustCompile(`(?m)(?:^acct/|"key":")(\d+)`)
	for _, command := range []string{"key export", "key list --stored"} {
		for _, c := range []struct {
			args       string
			code       int
			keys, hint string
		}{
			{"acct", exitOK, "17 170 2", ""},
			{"Acct/2", exitOK, "2", ""},
			{"acct/17", exitOK, "17", "acct --prefix 17`"},
			{"acct --prefix 17", exitOK, "17 170", ""},
			{"acct/1", exitNotFound, "", "`limpet " + command + " acct --prefix 1`"},
			{"acct/", exitUsage, "", "`limpet " + command + " acct`"},
			{"acct/1 --prefix 7", exitUsage, "", "acct --prefix 17`"},
			{"acct --prefix acct/1", exitOK, "", "acct --prefix 1`"},
		} {
			var keys []string
			for _, found := range keyInOutput.FindAllStringSubmatch(want(c.code, c.hint, "", strings.Fields(command+" "+c.args)...), -1) {
				keys = append(keys, found[1])
			}
			if got := strings.Join(keys, " "); got != c.keys {
				t.Errorf("%s %s: got the keys %q, want %q", command, c.args, got, c.keys)
			}
		}
	}
	for args, hint := range map[string]string{
		"--all acct/17": "`limpet key delete --all acct --prefix 17`", "--all acct/": "after the slash", "--all acct --prefix=": "--prefix is empty",
		"acct/17 --prefix 1": "--prefix needs", "--all acct --prefix 1 --prefix 2": "more than once",
	} {
		want(exitUsage, hint, "", strings.Fields("key delete --yes "+args)...)
	}
	want(exitOK, "deleted 1 key", "", "key", "delete", "acct/17", "--yes")
	want(exitOK, "deleted 1 key", "", "key", "delete", "--all", "acct", "--prefix", "17", "--yes")
}
