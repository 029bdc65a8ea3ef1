package packages

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// pythonTest is a test of a user. It needs the library, the entry point of the pytest plugin, and the program.
const pythonTest = `
def test_cluster(limpet_cluster):
    assert "node-1" in limpet_cluster.run("cluster", "status")
`

// testPip installs the Python package from a wheel and from a git URL. Nothing is downloaded: the SDKs and the build
// backend come from the environments that `make release-test` installs.
func testPip(t *testing.T, b builtPackages) {
	t.Helper()
	checkout, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(checkout, ".cache/pytest")); err != nil || runtime.GOOS != "linux" {
		t.Skip("needs Linux, and the SDKs that `scripts/sdk-test.sh --set-up` installs")
	}
	processor := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]

	// Each script runs in an empty directory, and installs into its subdirectory site.
	const prelude = `
		sdk1=$CHECKOUT/.cache/venv-1/bin/python sdk2=$CHECKOUT/.cache/venv/bin/python
		pip_of() { "$CHECKOUT/.tools/uv/bin/python" -m pip --python "$@"; } # only the environment of uv contains pip
		install() { pip_of "$CHECKOUT/.tools/hatchling/bin/python" install --no-index --no-deps --no-build-isolation --no-cache-dir --no-compile --target site "$@"; }
		run_test() { PYTHONPATH=site:$CHECKOUT/.cache/pytest PATH=$PWD/site/bin "$1" -m pytest -q test_user.py; }
		only_git() { mkdir path && ln -s "$(command -v git)" path && echo "$PWD/path"; }
	`
	for _, c := range []struct {
		name, script string
		want         []string
	}{
		{
			"wheel", `
			install $WHEEL
			test -x site/bin/limpet -a -e site/limpet/py.typed -a ! -e site/tests
			PYTHONPATH=site $sdk2 -c 'import limpet.testing; print(limpet.App)'`,
			[]string{"limpet._app.App"},
		},
		// pip must keep the SDK 1, with which only the library's workflows fail.
		{
			"beside the SDK 1", `
			pip_of $sdk1 install --no-index --dry-run $WHEEL
			install "git+file://$CHECKOUT"
			echo 'def test_workflows(limpet_cluster): limpet_cluster.client()' >> test_user.py
			! run_test $sdk1`,
			[]string{"Would install limpet-", "needs hatchet-sdk>=2", "1 passed", "1 failed"},
		},
		{
			"git URL", `
			install "git+file://$CHECKOUT"
			run_test $sdk2`,
			[]string{"1 passed"},
		},
		{
			"git URL without Go", `
			PATH=$(only_git) install --verbose "git+file://$CHECKOUT"
			! run_test $sdk2`,
			[]string{"without the program", "the program limpet is not installed"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), "bash", "-euc", prelude+c.script)
			cmd.Dir = t.TempDir()
			cmd.Env = append(os.Environ(), "CHECKOUT="+checkout, "WHEEL="+b.dir+"/python/*linux*"+processor+".whl", "LIMPET_BIN=")
			if err := os.WriteFile(filepath.Join(cmd.Dir, "test_user.py"), []byte(pythonTest), 0o600); err != nil {
				t.Fatal(err)
			}
			out, err := cmd.CombinedOutput()
			for _, want := range c.want {
				if err != nil || !strings.Contains(string(out), want) {
					t.Fatalf("%s\nended with %v, want %q in its output:\n%s", c.script, err, want, out)
				}
			}
		})
	}
}
