package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestNoticesHaveTheLicencesOfTheProgram(t *testing.T) {
	text, err := collectNotices(t.Context(), "../../..", "linux/amd64")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"\ngithub.com/hashicorp/raft@v", "Mozilla Public License, version 2.0", "\nGo standard library: LICENSE\n", "\npreact\n"} {
		if !strings.Contains(string(text), want) {
			t.Errorf("the notices lack %q", want)
		}
	}
	if strings.Contains(string(text), "pgregory.net/rapid") {
		t.Error("the notices name a module that only tests use")
	}
}

func TestLicenceFilesComeFromUsedPackages(t *testing.T) {
	for _, c := range []struct{ files, want []string }{
		{[]string{"LICENSE.txt", "NOTICE", "license.go", "a/LICENSE-MIT", "a/used/COPYING", "unused/LICENSE"}, []string{"LICENSE.txt", "NOTICE", "a/LICENSE-MIT", "a/used/COPYING"}},
		{[]string{"README.md", "a/used/a.go"}, nil},
	} {
		dir := t.TempDir()
		for _, name := range c.files {
			file := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		got, err := module{dir, []string{filepath.Join(dir, "a", "used")}}.licenceFiles()
		if !slices.Equal(got, c.want) || (err != nil) != (c.want == nil) {
			t.Errorf("%q: got %q and the error %v, want %q", c.files, got, err, c.want)
		}
	}
}
