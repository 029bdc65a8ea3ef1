package packages

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// toolsPrelude defines the shell function that the scripts of testOtherTools share.
const toolsPrelude = `
	has_notices() { grep -q '^github.com/hashicorp/raft@' "$1" && grep -q 'Mozilla Public License' "$1" || { echo "no notices in $1"; exit 1; }; }
`

// testOtherTools reads each package with programs that have not written it. Go's libraries accept some damaged archives.
func testOtherTools(t *testing.T, b builtPackages) {
	t.Helper()
	twine, err := filepath.Abs(filepath.Join(root, ".tools/twine/bin/twine"))
	if err != nil {
		t.Fatal(err)
	}
	// Each script runs in an empty directory.
	for _, c := range []struct{ name, tools, script string }{
		{"archives", "tar unzip", `
			for archive in $DIST/limpet-[0-9]*.tar.gz $DIST/*.zip; do
				name=$(basename "${archive%.zip}" .tar.gz)
				mkdir -m 700 here && cd here
				case $archive in *.zip) unzip -q $archive ;; *) tar -xzf $archive ;; esac
				[ "$(ls -A)" = "$name" ]
				[ "$(stat -c %a .)" = 700 ]
				has_notices $name/THIRD-PARTY-NOTICES
				cd .. && rm -r here
			done`},
		{"wheels", twine + " unzip", twine + ` check --strict $DIST/python/*.whl
			for wheel in $DIST/python/*.whl; do
				unzip -qo $wheel
				has_notices limpet/THIRD-PARTY-NOTICES
				rm -r limpet
			done`},
		{"npm", "tar", `
			for package in $DIST/npm/limpet-dev-*.tgz; do
				tar -xzf $package
				has_notices package/THIRD-PARTY-NOTICES
				rm -r package
			done`},
		{"deb", "lintian dpkg-deb", `
			# The check of the manual pages takes longest, so only scripts/package-trial.sh runs it.
			lintian --allow-root --fail-on error,warning --dont-check-part documentation/manual $DIST/*_amd64.deb
			dpkg-deb --extract $DIST/*_amd64.deb .
			has_notices usr/share/doc/limpet/THIRD-PARTY-NOTICES
			dpkg-deb --contents $DIST/*_amd64.deb | grep '^drwxr-xr-x root/root .* ./etc/limpet/$'`},
		{"rpm", "rpm rpm2archive rpm2cpio tar", `
			rpm --dbpath $PWD/db --checksig --nosignature $DIST/*.rpm
			rpm2cpio $DIST/*.x86_64.rpm >payload.cpio # fails if the header has a wrong size of the payload
			rpm2archive - <$DIST/*.x86_64.rpm | tar -xz
			has_notices usr/share/doc/limpet/THIRD-PARTY-NOTICES`},
		{"image", "tar", `
			for blob in $DIST/image/blobs/sha256/*; do
				if gzip --test $blob 2>/dev/null; then tar -xzf $blob; fi
			done
			has_notices usr/share/doc/limpet/THIRD-PARTY-NOTICES`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			for tool := range strings.FieldsSeq(c.tools) {
				if _, err := exec.LookPath(tool); err != nil {
					t.Skipf("%s is not installed; `make release-test` installs it", tool)
				}
			}
			cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-xc", toolsPrelude+c.script)
			cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "DIST="+b.dir)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// TestOnePackageNeedsNoOtherTools builds the wheel and the npm packages, each without the tools of the other packages.
func TestOnePackageNeedsNoOtherTools(t *testing.T) {
	for kind, c := range map[string]struct{ forbidden, hidden, want string }{
		"wheel": {"node npm tar", "NFPM", "python/limpet-*.whl"},
		"npm":   {"python3 tar", "NFPM HATCHLING", "npm/limpet-[0-9]*.tgz npm/limpet-dev-*.tgz"},
	} {
		t.Run(kind, func(t *testing.T) {
			tools := t.TempDir()
			for tool := range strings.FieldsSeq(c.forbidden) {
				if err := os.WriteFile(filepath.Join(tools, tool), []byte("#!/bin/sh\necho \"$0 was called\" >&2; exit 1\n"), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			t.Setenv("PATH", tools+string(os.PathListSeparator)+os.Getenv("PATH"))
			for tool := range strings.FieldsSeq(c.hidden) {
				t.Setenv(tool+"_BIN", filepath.Join(tools, "missing"))
			}
			b := buildPackages(t, kind)
			for pattern := range strings.FieldsSeq(c.want) {
				b.read(t, pattern)
			}
			if all, _ := filepath.Glob(filepath.Join(b.dir, "*")); len(all) != 1 {
				t.Errorf("the script has written %q, want one directory", all)
			}
		})
	}
}

// TestUpgradeOpensOnlyTheAuthority runs the script of the Linux packages on the directory of an earlier package.
func TestUpgradeOpensOnlyTheAuthority(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	script, err := os.ReadFile(filepath.Join(root, "deploy/packages/linux/preinstall.sh"))
	if err != nil {
		t.Fatal(err)
	}
	// The group daemon exists on every system, and stands in for the group limpet.
	local := strings.NewReplacer("/etc/limpet", "etc", " limpet", " daemon").Replace(string(script))
	got := runIn(t, t.TempDir(), "sh", "-ec", `
		install -d -m 710 -g daemon etc
		for file in cluster.key "my settings.yaml" node-1.crt worker-a.env; do install -m 644 /dev/null "etc/$file"; done
		install -m 640 -g daemon /dev/null etc/ca.crt
		sh -c "$0"
		LC_ALL=C; stat -c '%n %a %G' etc etc/*`, local)
	const want = `etc 755 daemon
etc/ca.crt 644 daemon
etc/cluster.key 640 daemon
etc/my settings.yaml 640 daemon
etc/node-1.crt 640 daemon
etc/worker-a.env 640 root
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
