package scripts

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// releasesTable returns a table of releases whose newest release has the given commit.
func releasesTable(commit string) string {
	return "| 7.0.0 | `" + commit + "` |\n| 0.1.0 | `a` |\n"
}

func sliceNames(t *testing.T, dir string) []string {
	t.Helper()
	return strings.Fields(mustRun(t, dir, "scripts/slices.sh list | cut -d ' ' -f 1"))
}

// tests/hatchet/driver/test_slices.py checks the steps of the SDKs and of the conformance table.
func TestSlicesHaveEachSuiteAndBug(t *testing.T) {
	t.Parallel()
	dir := newCheckout(t, map[string]string{releasesPage: releasesTable("c")})
	listed := mustRun(t, dir, "scripts/slices.sh list")
	want := []string{
		"make suite NAME=examples ARGS=--model\n",
		`NAME=conversation ARGS="-k python"`, `NAME=conversation ARGS="-k typescript"`,
	}
	shards := max(1, strings.Count(listed, "make bugs "))
	for k := range shards {
		want = append(want, fmt.Sprintf("make bugs ARGS=\"-shard %d/%d\"\n", k+1, shards))
	}
	for _, command := range want {
		if times := strings.Count(listed, command); times != 1 {
			t.Errorf("the slices have %q %d times, want once", command, times)
		}
	}

	calls := listed + readFile(t, filepath.Join(dir, "Makefile"))
	suites := regexp.MustCompile(`(?m)^([a-z-]+)\) # `).FindAllStringSubmatch(readFile(t, filepath.Join(dir, "scripts/suite.sh")), -1)
	for _, suite := range suites {
		// The step features/contracts runs sdk-gaps, and conversation is checked above.
		if name := suite[1]; name != "sdk-gaps" && name != "conversation" {
			if times := len(regexp.MustCompile(`make suite NAME=`+name+`(\n| ;)`).FindAllString(calls, -1)); times != 1 {
				t.Errorf("the tiers and the slices run the suite %s %d times, want once", name, times)
			}
		}
	}
}

func TestUnknownSliceIsRefusedWithAllNames(t *testing.T) {
	t.Parallel()
	dir := newCheckout(t, nil)
	names := strings.Join(sliceNames(t, dir), " ")
	for _, command := range []string{"make release-test SLICE=race", "SLICE=race .ci/run"} {
		if out, status := run(t, dir, command); status != 2 || !strings.Contains(out, names) {
			t.Errorf("%s: want status 2 and all names, got %d and:\n%s", command, status, out)
		}
	}
}

func TestCommitsTakeTheSlicesInTurn(t *testing.T) {
	t.Parallel()
	const commit = "git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -q --allow-empty -m a"
	dir := newCheckout(t, map[string]string{releasesPage: releasesTable("first")})
	names := sliceNames(t, dir)
	picksOfCommits := func() []string {
		loop := fmt.Sprintf("for i in $(seq %d); do %s && scripts/slices.sh pick 2>/dev/null; done", len(names), commit)
		return strings.Fields(mustRun(t, dir, loop))
	}

	// An archive and a clone without the previous release must not take the slice that needs it.
	picks := strings.Fields(mustRun(t, dir, "scripts/slices.sh pick 2>/dev/null && git init -q 2>/dev/null"))
	picks = append(picks, picksOfCommits()...)
	if len(picks) != len(names)+1 || len(slices.Compact(slices.Clone(picks[1:]))) == 1 {
		t.Errorf("without the history, the slices are %v, want one for each commit, and not always the same", picks)
	}
	for _, pick := range picks {
		if !slices.Contains(names, pick) || pick == "previous-release" {
			t.Errorf("without the history, the slice is %q", pick)
		}
	}

	mustRun(t, dir, "git -c tag.gpgsign=false tag first")
	expectEachOnce(t, picksOfCommits(), names)
}

// fakeMake counts 10 tests for `make test`, and one test in a file of the same name for the slice deploy.
const fakeMake = `#!/usr/bin/env bash
case $1 in
test) echo "10 0 0" >.cache/counts/same ;;
release-test) scripts/slices.sh run "${2#SLICE=}" ;;
suite) echo "${COUNTS:-1 0 0}" >"$TEST_RESULTS/counts/same" && exit "${STATUS:-0}" ;;
bugs) exit "${STATUS:-0}" ;;
esac
`

func TestLastLineOfCICountsTheSlice(t *testing.T) {
	t.Parallel()
	dir := newCheckout(t, map[string]string{
		"fakes/make":      fakeMake,
		"fakes/go":        "#!/bin/sh\n", // .ci/run can empty Go's build cache
		"scripts/deps.sh": "#!/bin/sh\nexit ${DEPS:-0}\n",
	})
	for variables, want := range map[string]string{
		"SLICE=deploy":                         "11 passed, 0 failed, 0 skipped",
		"SLICE=deploy COUNTS='1 2 0' STATUS=1": "11 passed, 2 failed, 0 skipped",
		"SLICE=deploy COUNTS='1 0 1'":          "11 passed, 1 failed, 0 skipped",
		"SLICE=deploy STATUS=1":                "11 passed, 1 failed, 0 skipped",
		"SLICE=deploy DEPS=1":                  "10 passed, 1 failed, 0 skipped",
		"SLICE=examples":                       "11 passed, 0 failed, 0 skipped",
		"SLICE=bugs-1":                         "11 passed, 0 failed, 0 skipped",
		"SLICE=bugs-1 STATUS=1":                "10 passed, 1 failed, 0 skipped",
	} {
		out, status := run(t, dir, variables+" .ci/run")
		if !strings.HasSuffix(out, "\n"+want+"\n") || (status == 0) != strings.Contains(want, " 0 failed") {
			t.Errorf("%s: want the last line %q, got status %d and:\n%s", variables, want, status, out)
		}
	}
}
