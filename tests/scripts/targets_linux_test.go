package scripts

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// releasedTargets are the targets that the README or the manual of a release has named.
const releasedTargets = `
	bench bugs build chat-trial conformance conversation-test demo deploy-test deps drill example-test fuzz
	generate golden help lab lab-bugs lint liveness measure model mutate npm packages peer-bench release
	reload-speed run sdk-speed sdk-test sim-test soak speed stored-speed suite test trial typescript-library
	upgrade watch-speed wheel`

// successorOfBuild has the released targets that built or installed something, and now have another name.
func successorOfBuild(target string) string {
	return map[string]string{
		"wheel": "packages ARGS=wheel", "npm": "packages ARGS=npm", "release": "packages", "typescript-library": "deps NAME=typescript",
	}[target]
}

func TestTargetsOfReleasesWorkOrNameASuccessor(t *testing.T) {
	t.Parallel()
	// Make says nothing about a target without a rule if a folder has its name.
	dir := newCheckout(t, map[string]string{"bench/file": ""})
	help := "\n" + mustRun(t, dir, "make help")
	advice := regexp.MustCompile(`use make ([a-z-]+)(?: NAME=([a-z-]+))?\n`)
	for target := range strings.FieldsSeq(releasedTargets) {
		if target == "help" || strings.Contains(help, "\n"+target+" ") {
			continue
		}
		out, status := run(t, dir, "make MAKE='echo ran' "+target)
		if successor := successorOfBuild(target); successor != "" {
			if status != 0 || !strings.Contains(out, "ran "+successor+"\n") {
				t.Errorf("make %s: want a run of make %s, got status %d and:\n%s", target, successor, status, out)
			}
			continue
		}
		match := advice.FindStringSubmatch(out)
		if status == 0 || match == nil || !strings.Contains(help, "\n"+match[1]+" ") || !hasName(t, match[1], match[2]) {
			t.Errorf("make %s: want a failure that names an existing successor (scripts/former-targets.mk), got status %d and:\n%s", target, status, out)
		}
	}
}

// hasName reports whether a target accepts a NAME.
func hasName(t *testing.T, target, name string) bool {
	t.Helper()
	switch {
	case name == "":
		return true
	case target == "measure":
		return strings.Contains(readFile(t, filepath.Join(repository, "bench/measure/main.go")), `{"`+name+`", `)
	default:
		return strings.Contains(readFile(t, filepath.Join(repository, "scripts", target+".sh")), "\n"+name+") # ")
	}
}
