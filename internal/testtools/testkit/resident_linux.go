package testkit

import (
	"os"
	"regexp"
	"testing"
)

// IsResident reports whether a page of a mapped file is in the resident memory of the process. The test fails if the
// file isn't mapped.
func IsResident(tb testing.TB, path string) bool {
	tb.Helper()
	mappings, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		tb.Fatal(err)
	}
	match := regexp.MustCompile(regexp.QuoteMeta(path) + `\n(?s:.*?)Rss: +(\d+) kB`).FindSubmatch(mappings)
	if match == nil {
		tb.Fatalf("%q is not mapped", path)
	}
	return string(match[1]) != "0"
}
