#!/usr/bin/env bash
# Records what a release offers, so that tests keep later builds compatible. contributing/release.md lists the records.
#
#	scripts/record-release.sh VERSION COMMIT
#
# The recorders of this checkout run in a copy of the commit, so the records come from the source and the program of the
# release. Records that exist stay unchanged.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD version=${1:-} commit=${2:-}

if [[ ! $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]]; then
	echo "the release is \"$version\": must be a version, as in make record-release RELEASE=0.2.0" >&2
	exit 2
fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
	echo "release $version has no commit in this clone: add it to the table in docs/cluster/restart-and-upgrade.md" >&2
	exit 2
fi

scripts/install-sdks.sh
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
out=$source/.records interfaces=cmd/limpet/testdata/released/$version
git archive "$commit" | tar -x -C "$source"
rm -rf "$source/tests/record"
git ls-files --cached --others --exclude-standard tests/record 'cmd/limpet/released*_test.go' cmd/limpet/testdata/released \
	transport/handbook/released_test.go sdk/python/tests/test_released.py | tar -c -T - | tar -x -C "$source"
mkdir -p "$out/$interfaces" "$out/transport/handbook/testdata" "$out/sdk/python/tests/released"

cd "$source"
# These tests also try the requests, settings and variables that were listed by hand.
go test -vet=off -count=1 ./cmd/limpet -run EarlierReleases -record-release "$out/$interfaces"
go test -vet=off -count=1 ./transport/handbook -run TestHeadingsOfThisBuild -record-links "$out/transport/handbook/testdata/links-$version.txt"
(cd sdk/python && PYTHONPATH=$root/.cache/pytest "$root/.cache/venv/bin/python" -m tests.test_released >"$out/sdk/python/tests/released/$version.txt")
go build -o limpet ./cmd/limpet
go run ./tests/record -program "$PWD/limpet" -version "$version" -into "$out"

cd "$out"
find . -type f | sort | while read -r file; do
	file=${file#./}
	if [ -e "$root/$file" ]; then
		echo "kept    $file"
	else
		install -D -m 644 "$file" "$root/$file"
		echo "written $file"
	fi
done
