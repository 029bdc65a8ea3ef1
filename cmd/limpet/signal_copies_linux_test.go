package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestAgentLetsItsProgramFinishAfterACopyOfTheSignal(t *testing.T) {
	addr, tokenFile := startTestNode(t)
	dir := t.TempDir()
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	const script = `cd "$DIR"; trap 'sleep 0.3; touch saved; exit 0' INT TERM; touch started; while :; do sleep 0.1; done`
	cmd := exec.CommandContext(t.Context(), os.Args[0], "agent", "--state=disk", "--addr", addr, "--token-file", tokenFile,
		"--data-dir", filepath.Join(dir, "agent"), "--no-gossip", "--", "sh", "-c", script)
	cmd.Env = append(os.Environ(), "DIR="+dir)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	testkit.WaitFor(t, "the program has started", func() bool { return exists("started") })
	// A stopped process gets both signals together when it continues, also on a busy machine. Equal signals would be merged.
	var err error
	for _, s := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCONT} {
		err = errors.Join(err, cmd.Process.Signal(s))
	}
	if err = errors.Join(err, cmd.Wait()); err != nil || !exists("saved") {
		t.Errorf("the agent ended with %v; the program has finished its work: %t", err, exists("saved"))
	}
}
