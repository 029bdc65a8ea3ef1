package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
)

// release is the version of this source tree. Packages, the Helm chart and the image get their version from here.
// Between releases, it is the next version with "-dev". contributing/release.md describes when it changes.
const release = "0.5.0-dev"

// version returns the version of this program, which other nodes, logs and metrics show. A build of a commit that is
// not tagged as a release includes the commit, as in 0.5.0-dev+4a778e28abcd.
func version() string { return readBuildInfo().version }

// buildInfo describes how this program was built.
type buildInfo struct{ version, revision, goVersion, platform string }

func readBuildInfo() buildInfo {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	version, revision := versionOf(info)
	return buildInfo{version, cmp.Or(revision, "unknown"), runtime.Version(), runtime.GOOS + "/" + runtime.GOARCH}
}

// versionOf returns the version of a program, and its commit, or "" if Go did not record one. `go build` records the
// commit of a checkout. `go install PACKAGE@VERSION` records only the version of the module, which ends with 12 digits
// of the commit unless the commit has a tag.
func versionOf(info *debug.BuildInfo) (version, revision string) {
	const digits = 12
	changed := ""
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			revision = s.Value
		case s.Key == "vcs.modified" && s.Value == "true":
			changed = ".dirty"
		}
	}
	module := strings.TrimSuffix(info.Main.Version, "+dirty")
	if i := strings.LastIndexByte(module, '-'); revision == "" && i >= 0 && len(module)-i-1 == digits {
		revision = module[i+1:]
	}
	if isTaggedRelease := module == "v"+release && changed == ""; revision == "" || isTaggedRelease {
		return release, revision
	}
	return release + "+" + revision[:min(digits, len(revision))] + changed, revision
}

// String returns the output of `limpet version` and `limpet --version`.
func (b buildInfo) String() string {
	return fmt.Sprintf("limpet %s (%s, %s, revision %s)\n", b.version, b.goVersion, b.platform, b.revision)
}

func newVersion(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version and build information", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			b := readBuildInfo()
			if c.isForPrograms() {
				return c.printValue(map[string]string{"version": b.version, "revision": b.revision, "go": b.goVersion, "platform": b.platform})
			}
			_, err := fmt.Fprint(c.io.out, b)
			return err
		},
	}
}
