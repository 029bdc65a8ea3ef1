package packages

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// typedProgram uses all entry points of the TypeScript library. It fails to compile if their types are missing.
const typedProgram = `import { App, Stateful } from 'limpet';
import type { LimpetError } from 'limpet/browser';
import { FakeCluster } from 'limpet/testing';

class Counter extends Stateful {
  total = 0;
  add(n: number) {
    return (this.total += n);
  }
}
const app = new App();
const counter = app.stateful(Counter).key('k');
new FakeCluster(app);
counter.add(40).then(() => counter.add(2)).then((total) => console.log(total.toFixed(1)));
// @ts-expect-error
() => counter.add('x');
// @ts-expect-error
(error: LimpetError): number => error.code;
`

// runIn runs a command in a directory, and returns its output. It fails the test if the command fails.
func runIn(t *testing.T, dir string, command ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", command, err, out)
	}
	return string(out)
}

// installWithNPM installs packages into a new project, and returns its directory.
func installWithNPM(t *testing.T, args ...string) string {
	t.Helper()
	project := t.TempDir()
	if err := os.WriteFile(filepath.Join(project, "package.json"), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	runIn(t, project, append([]string{"npm", "install", "--no-audit", "--no-fund"}, args...)...)
	return project
}

// runLauncher runs `npx limpet run "a b"` in a project, and returns its output and its exit code.
func runLauncher(t *testing.T, project string) (string, int) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), filepath.Join(project, "node_modules/.bin/limpet"), "run", "a b").CombinedOutput()
	failed, ok := errors.AsType[*exec.ExitError](err)
	if !ok {
		t.Fatalf("the launcher ended with %v and printed %q, want an exit code above 0", err, out)
	}
	return string(out), failed.ExitCode()
}

// checkInstallation checks that the program starts without the Hatchet SDK. Then it adds the SDK, compiles a program
// with the given flags of tsc, and runs it.
func checkInstallation(t *testing.T, project, source, compiled string, flags ...string) {
	t.Helper()
	modules := filepath.Join(project, "node_modules")
	if _, err := os.Stat(filepath.Join(modules, "@hatchet-dev")); err == nil {
		t.Fatal("npm has installed the Hatchet SDK, which the program doesn't need")
	}
	if out, code := runLauncher(t, project); code != 3 || !strings.HasSuffix(out, ": run a b\n") {
		t.Errorf("the program ended with %d and printed %q, want its exit code 3 and its arguments", code, out)
	}

	tools, err := filepath.Abs(filepath.Join(root, "sdk/typescript/node_modules"))
	if err = errors.Join(err,
		os.Symlink(filepath.Join(tools, "@hatchet-dev"), filepath.Join(modules, "@hatchet-dev")),
		os.WriteFile(filepath.Join(project, source), []byte(typedProgram), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	tsc := []string{"node", filepath.Join(tools, "typescript/bin/tsc"), "--strict", "--skipLibCheck", "--target", "es2022", source}
	runIn(t, project, append(tsc, flags...)...)
	if out := runIn(t, project, "node", compiled); out != "42.0\n" {
		t.Errorf("the program printed %q, want 42.0", out)
	}
	const importClient = "import { connect } from 'limpet/browser'; console.log(typeof connect(() => '').watch)"
	if out := runIn(t, project, "node", "--input-type=module", "--eval", importClient); out != "function\n" {
		t.Errorf("the type of watch in limpet/browser is %q, want function", out)
	}
	// A bundler for browsers must get the transport without the worker's code, which imports the AI SDK and Node.js.
	const importTransport = "import * as all from 'limpet/ai'; console.log(Object.keys(all).join())"
	if out := runIn(t, project, "node", "--conditions=browser", "--input-type=module", "--eval", importTransport); out != "LimpetTransport\n" {
		t.Errorf("limpet/ai exports %q to browsers, want only LimpetTransport", out)
	}
}

// testNPMInstallation installs the built packages as docs/cluster/install.md says, and uses the library from an ES module.
func testNPMInstallation(t *testing.T, b builtPackages) {
	t.Helper()
	system := strings.TrimSpace(runIn(t, b.dir, "node", "--print", "process.platform + '-' + process.arch"))
	args := []string{"--offline", "--cache", t.TempDir()}
	for _, pattern := range []string{"limpet-dev-" + system + "-*.tgz", "limpet-[0-9]*.tgz"} {
		found, _ := filepath.Glob(filepath.Join(b.dir, "npm", pattern))
		args = append(args, found...)
	}
	checkInstallation(t, installWithNPM(t, args...), "main.mts", "main.mjs", "--module", "nodenext")
}

// TestNPMInstallationFromGit installs from a repository with the files of the package, and uses the library from
// CommonJS. A script stands in for Go, so that the test needn't build the program.
func TestNPMInstallationFromGit(t *testing.T) {
	if _, err := os.Stat(filepath.Join(root, "sdk/typescript/node_modules")); err != nil {
		t.Skip("the tools of sdk/typescript are not installed; `make release-test` installs them")
	}
	repository, tools := t.TempDir(), t.TempDir()
	runIn(t, root, "sh", "-c", `git ls-files --cached --others --exclude-standard package.json .gitignore sdk/typescript deploy/packages/npm scripts/toolchain.tmpl |
		tar -cf - -T - | tar -xf - -C "$0"`, repository)
	runIn(t, repository, "sh", "-c", "git init -q && git add . && git -c user.name=test -c user.email=test@example.org commit -qm test")

	// This Go is too new, so it builds only with the release that `go list` has named.
	fakeGo := "#!/bin/sh\n[ \"$1\" != list ] || exec echo go1.2.3\n[ \"$GOTOOLCHAIN\" = go1.2.3 ] || exit 1\n" +
		"while [ \"$1\" != -o ]; do shift; done\nmkdir -p bin && cp \"$(dirname \"$0\")/stub\" \"$2\"\n"
	if err := errors.Join(
		os.WriteFile(filepath.Join(tools, "go"), []byte(fakeGo), 0o755),
		os.WriteFile(filepath.Join(tools, "stub"), []byte(stubProgram), 0o755),
	); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", tools+string(os.PathListSeparator)+os.Getenv("PATH"))
	project := installWithNPM(t, "git+file://"+repository)
	checkInstallation(t, project, "main.ts", "main.js", "--module", "commonjs", "--moduleResolution", "node10")

	if err := os.RemoveAll(filepath.Join(project, "node_modules/limpet/bin")); err != nil {
		t.Fatal(err)
	}
	if out, code := runLauncher(t, project); code != 1 || !strings.Contains(out, "install Go") {
		t.Errorf("without the program, the launcher ended with %d and printed %q, want 1 and advice", code, out)
	}
}
