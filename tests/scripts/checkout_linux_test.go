package scripts

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/fstest"
)

const (
	repository   = "../.."
	releasesPage = "docs/cluster/restart-and-upgrade.md"
)

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// newCheckout returns a directory with the repository's scripts, Makefile and table of releases, and with the given
// files, which can replace those. All files are executable.
func newCheckout(t *testing.T, files map[string]string) string {
	t.Helper()
	scripts, err := os.ReadDir(filepath.Join(repository, "scripts"))
	if err != nil {
		t.Fatal(err)
	}
	names := []string{"Makefile", ".ci/run", releasesPage}
	for _, script := range scripts {
		if !script.IsDir() {
			names = append(names, "scripts/"+script.Name())
		}
	}
	all := fstest.MapFS{}
	for _, name := range names {
		all[name] = &fstest.MapFile{Data: []byte(readFile(t, filepath.Join(repository, name))), Mode: 0o700}
	}
	for name, text := range files {
		all[name] = &fstest.MapFile{Data: []byte(text), Mode: 0o700}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, all); err != nil {
		t.Fatal(err)
	}
	return dir
}

// run runs a command line in a checkout, whose folder fakes is first in the PATH. The command doesn't get the variables
// of the make that runs this test, and finds no Git repository above the checkout.
func run(t *testing.T, dir, command string) (output string, status int) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-c", "unset MAKEFLAGS ARGS SLICE TEST_RESULTS; PATH=$PWD/fakes:$PATH; "+command)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GIT_CEILING_DIRECTORIES="+filepath.Dir(dir))
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// mustRun is like run, but fails the test unless the command succeeds.
func mustRun(t *testing.T, dir, command string) string {
	t.Helper()
	out, status := run(t, dir, command)
	if status != 0 {
		t.Fatalf("%s: status %d:\n%s", command, status, out)
	}
	return out
}
