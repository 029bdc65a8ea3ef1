package lint

import (
	"go/build"
	"go/version"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// Users of the client must not compile pebble, whose dependencies refuse new releases of Go and contain Sentry's client.
func TestClientAndAPIDontDependOnPebbleOrSentry(t *testing.T) {
	for _, p := range goList(t, "./client/...", "./api/...") {
		for _, dep := range p.Deps {
			if isWithin(dep, "github.com/cockroachdb") || isWithin(dep, "github.com/getsentry") {
				t.Errorf("%s depends on %s", p.rel(), dep)
			}
		}
	}
}

func TestBuildsFallBackForExactlyTheReleasesOfGoThatSwissRefuses(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "scripts/toolchain.tmpl"))
	found := regexp.MustCompile(`eq \. "(go1\.\d+)"}}(go[\d.]+)`).FindStringSubmatch(string(text))
	if err != nil || found == nil {
		t.Fatalf("found no versions in the template: %v", err)
	}
	tooNew, fallback := found[1], version.Lang(found[2])
	swiss := goList(t, "github.com/cockroachdb/swiss")[0]
	for release, want := range map[string]bool{tooNew: false, fallback: true} {
		c := build.Default
		c.ReleaseTags = nil
		for minor := 1; !slices.Contains(c.ReleaseTags, release); minor++ {
			c.ReleaseTags = append(c.ReleaseTags, "go1."+strconv.Itoa(minor))
		}
		p, err := c.ImportDir(swiss.Dir, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.ContainsFunc(p.GoFiles, func(name string) bool { return strings.HasPrefix(name, "runtime_") }); got != want {
			t.Errorf("swiss accepts %s: %t; update scripts/toolchain.tmpl and docs/cluster/install.md", release, got)
		}
	}
}
