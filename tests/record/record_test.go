package main

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The recorder must work with this build, which may become the next release.
func TestThisBuildCanBeRecorded_Release(t *testing.T) {
	root := t.TempDir()
	program, err := testkit.BuildProgram(t.Context(), root)
	if err == nil {
		err = record(t.Context(), program, "9.9.9", root)
	}
	if err != nil {
		t.Fatal(err)
	}
	if files, err := filepath.Glob(filepath.Join(root, "cluster/*/testdata/9.9.9.*")); len(files) != 2 {
		t.Errorf("got the files %q, %v; want a backup and a file of the history", files, err)
	}
	packed, err := os.ReadFile(filepath.Join(root, "cluster/testdata/releases/9.9.9.tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	archive, err := io.ReadAll(r)
	for _, want := range []string{"node-3/snapshots/", `"cart/schlüssel-4"`, `"later Grüße 4 🦪"`, `"user": "ann"`} {
		if err != nil || !bytes.Contains(archive, []byte(want)) {
			t.Errorf("the archive lacks %s (%v)", want, err)
		}
	}
}
