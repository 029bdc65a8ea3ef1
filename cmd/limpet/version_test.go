package main

import (
	"runtime/debug"
	"strings"
	"testing"
)

func TestTheVersionContainsTheCommitBetweenReleases(t *testing.T) {
	t.Parallel()
	const commit = "4a778e28abcd0123456789abcdef0123456789ab"
	for _, c := range []struct {
		name, module, commit, modified string
		version, revision              string
	}{
		{name: "no information about the commit", module: "(devel)", version: release},
		{"a commit", "v0.0.0-20261223012204-4a778e28abcd", commit, "false", release + "+4a778e28abcd", commit},
		{"a commit with changes", "v0.0.0-20261223012204-4a778e28abcd+dirty", commit, "true", release + "+4a778e28abcd.dirty", commit},
		{"the tag of the release", "v" + release, commit, "false", release, commit},
		{"the tag of the release, with changes", "v" + release + "+dirty", commit, "true", release + "+4a778e28abcd.dirty", commit},
		{"the tag of another release", "v0.0.9", commit, "false", release + "+4a778e28abcd", commit},
		{name: "go install of a commit", module: "v0.0.0-20261223012204-4a778e28abcd", version: release + "+4a778e28abcd", revision: "4a778e28abcd"},
		{name: "go install of a release", module: "v" + release, version: release},
	} {
		info := &debug.BuildInfo{Main: debug.Module{Version: c.module}}
		if c.commit != "" {
			info.Settings = []debug.BuildSetting{{Key: "vcs.revision", Value: c.commit}, {Key: "vcs.modified", Value: c.modified}}
		}
		if version, revision := versionOf(info); version != c.version || revision != c.revision {
			t.Errorf("%s: version %q and revision %q, want %q and %q", c.name, version, revision, c.version, c.revision)
		}
	}
}

func TestVersionFlagMatchesCommand(t *testing.T) {
	code, flag, errs := runCLI(t, "--version")
	_, command, _ := runCLI(t, "version")
	if code != exitOK || flag != command || !strings.HasPrefix(flag, "limpet "+release) {
		t.Errorf("exit %d, %q and %q, %s; want exit 0 and the same version twice", code, flag, command, errs)
	}
}
