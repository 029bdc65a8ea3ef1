#!/usr/bin/env bash
# Tests the libraries with the oldest versions of Hatchet's SDK and of the agent library that they allow. All other tests
# use the newest versions. The script copies the checkout to .cache/oldest-LANGUAGE, and changes the pins there.
#
#	scripts/sdk-oldest.sh python | typescript
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

language=${1:-}
if [ "$language" != python ] && [ "$language" != typescript ]; then
	echo "the language is \"$language\": must be python or typescript" >&2
	exit 2
fi

copy=$PWD/.cache/oldest-$language
export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet} TEST_RESULTS=${TEST_RESULTS:-$copy/.cache}
rm -rf "$copy" && mkdir -p "$copy"
git ls-files -z --cached --others --exclude-standard -- . ':!.tools' | tar --create --null --ignore-failed-read --files-from - | tar --extract -C "$copy"
ln -s "$PWD/.tools" "$copy/.tools"
cd "$copy"

# oldest_in FILE: prints the first version in the constant _OLDEST of a Python file.
oldest_in() { sed -nE 's/^_OLDEST[^(]*\(([0-9, ]+)\).*/\1/p' "$1" | sed 's/, /./g'; }

# oldest_peer PACKAGE: prints a package with the lower bound of its range in package.json.
oldest_peer() { echo "$1@$(node -p "require('./package.json').peerDependencies['$1'].match(/[\\d.]+/)[0]")"; }

# pin DIRECTORY PACKAGE...
pin() { npm install --prefix "$1" --package-lock-only --save-exact --no-audit --no-fund --loglevel error "${@:2}"; }

status=0
if [ "$language" = python ]; then
	hatchet=$(oldest_in sdk/python/limpet/_adapter/_sdk.py) agents=$(oldest_in sdk/python/limpet/pydantic_ai/_requirements.py)
	echo "hatchet-sdk $hatchet, Pydantic AI $agents"
	sed -i -E "s/^(hatchet-sdk)==.*/\1==$hatchet/; s/^(pydantic-ai-slim|pydantic-graph)==.*/\1==$agents/" \
		tests/hatchet/python/requirements-2.txt tests/libraries/ai/requirements.txt
	scripts/sdk-test.sh library/python python/leader-kill conformance/python || status=1
	scripts/deps.sh typescript agent-libraries node-22
	scripts/example-test.sh --agents || status=1
else
	hatchet=$(oldest_peer @hatchet-dev/typescript-sdk) agents=$(oldest_peer ai)
	echo "$hatchet, $agents"
	pin sdk/typescript "$hatchet" "$agents"
	pin tests/hatchet/typescript "$hatchet"
	scripts/sdk-test.sh typescript/leader-kill conformance/typescript || status=1
	scripts/deps.sh typescript node-22
	scripts/typescript-test.sh || status=1
	cd sdk/typescript
	PATH=$copy/.tools/node-22/bin:$PATH ../../scripts/node-test.sh agents-typescript --import tsx --test-timeout 240000 test/ai/*.test.mts || status=1
fi
exit "$status"
