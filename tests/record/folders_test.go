package main

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Today's nodes start on the recorded data directories, and today's worker on the recorded disk. Each key must get its files.
func TestFoldersOfReleasesReturn(t *testing.T) {
	program, err := testkit.BuildProgram(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	archives, _ := filepath.Glob("../../cluster/testdata/releases/*.tar.gz")
	tried := 0
	for _, archive := range archives {
		dir := t.TempDir()
		if out, err := exec.CommandContext(t.Context(), "tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		var want struct{ Folders map[string]string }
		raw, err := os.ReadFile(filepath.Join(dir, "expected.json"))
		if err := errors.Join(err, json.Unmarshal(raw, &want)); err != nil {
			t.Fatal(err)
		}
		if len(want.Folders) == 0 { // the release had no folders
			continue
		}
		tried++
		t.Run(filepath.Base(archive), func(t *testing.T) {
			read := serveRecordedFolders(t, &devcluster.Cluster{Dir: dir, LogDir: t.TempDir(), Base: devcluster.TestPort(), Nodes: nodes, Program: program})
			for key, text := range want.Folders {
				if got, err := read.Call(t.Context(), key, ""); got != text || err != nil {
					t.Errorf("the folder of %s has the text %q, %v; want %q", key, got, err, text)
				}
			}
		})
	}
	if tried == 0 {
		t.Errorf("none of the archives %q has folders", archives)
	}
}

// serveRecordedFolders starts a cluster and a worker of its disk. It returns a method that reads the file of a key's folder.
func serveRecordedFolders(t *testing.T, cluster *devcluster.Cluster) *limpet.Method[string, string] {
	t.Helper()
	if _, err := cluster.Prepare(false); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Stop)
	formed, err := cluster.Start(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	sdk, err := limpet.New(limpet.WithToken(formed.Token), limpet.WithEndpoints(cluster.GRPC(0)), limpet.WithoutTLS(), limpet.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	class := limpet.NewClass(sdk, filesClass, func() *files { return &files{} }, limpet.ClassOptions{})
	read := limpet.NewMethod(class, "read", func(x *files, _ limpet.Context, _ string) (string, error) {
		text, err := os.ReadFile(filepath.Join(x.Folder.Path(), fileName))
		if errors.Is(err, fs.ErrNotExist) {
			return "", nil
		}
		return string(text), err
	})
	worker, err := limpet.NewWorker(sdk, "reader", limpet.WithClasses(class), limpet.WithoutGossip(), limpet.WithDisk(cluster.Path(diskName)))
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	ended := make(chan error, 1)
	go func() { ended <- worker.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := errors.Join(<-ended, sdk.Close()); err != nil {
			t.Error(err)
		}
	})
	testkit.WaitFor(t, "the worker", func() bool { return worker.ID() != "" })
	return read
}
