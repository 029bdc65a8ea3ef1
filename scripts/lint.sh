#!/usr/bin/env bash
# Checks the format, and runs the linters and type checkers: `make lint`, or `make lint NAME=...` for a part.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/names.sh

golangci_lint=$PWD/.tools/bin/golangci-lint
node_tools=sdk/typescript/node_modules/.bin

# The linter is faster if it collects garbage less often.
lint_go_module() {
	GOGC=400 GOMEMLIMIT=6GiB "$golangci_lint" run --allow-parallel-runners
	go mod tidy -diff
}

# lint_typescript_files FILE...: runs Biome on files outside the library, in the library's style.
lint_typescript_files() {
	$node_tools/biome ci --error-on-warnings --indent-style space --line-width 120 --javascript-formatter-quote-style single "$@"
}

# check_python_types ENVIRONMENT FILE...: runs mypy with the libraries of an environment in .cache.
check_python_types() {
	.tools/mypy/bin/mypy --strict --cache-dir "${XDG_CACHE_HOME:-$HOME/.cache}/limpet/mypy-$1" \
		--python-executable "$PWD/.cache/$1/bin/python" --follow-imports silent "${@:2}"
}

# lint_part NAME: runs a part, and prints its output in one piece when it has ended.
lint_part() {
	local output result=passed
	output=$(scripts/lint.sh "$1" 2>&1) || result=FAILED
	echo "make lint NAME=$1: $result${output:+$'\n'$output}"
	[ $result = passed ]
}

case ${1:-all} in
all) # all parts; the default
	need node python
	# Most of these parts use one core.
	export -f lint_part
	printf 'lint_part %s\n' python typescript go web | xargs -P 3 -I COMMAND bash -c COMMAND
	# This part comes last, because it installs the same SDKs as the part python.
	scripts/lint.sh measure
	;;
go) # golangci-lint, and the module file
	need golangci-lint
	# golangci-lint run also checks the format, but only of the files that this module builds on this platform.
	unbuilt=$(go list -f '{{range .IgnoredGoFiles}}{{$.Dir}}/{{.}} {{end}}' ./...)
	# shellcheck disable=SC2046,SC2086 # lists of paths
	"$golangci_lint" fmt --diff $unbuilt $(dirname */*/go.mod */*/*/go.mod */*/*/*/go.mod)
	lint_go_module
	;;
python) # ruff and mypy, on the files that pyproject.toml selects
	need python-linters agent-libraries
	ruff=.tools/ruff/bin/ruff
	$ruff check
	$ruff format --diff --quiet
	# mypy checks the files of ruff that are not tests, with the types of the SDK 2. All checkouts share its cache.
	sources=$($ruff check --show-files | sed "s|^$(pwd -P)/||" | awk '/\.py$/ && !/^tests\/|(^|\/)test_/')
	scripts/install-sdks.sh
	for_agents='^(sdk/python/limpet/pydantic_ai|examples/(agent-recipes|coder|conversation))/'
	# shellcheck disable=SC2046 # lists of paths
	MYPYPATH=$PWD/.cache/pytest check_python_types venv $(grep -vE "$for_agents" <<<"$sources")
	# shellcheck disable=SC2046
	MYPYPATH=$PWD/sdk/python check_python_types venv-agents $(grep -E "$for_agents" <<<"$sources" | grep -v ^examples/coder/)
	# One run of mypy can't check two modules with the same name, such as the backends of two examples.
	MYPYPATH=$PWD/sdk/python check_python_types venv-agents examples/coder/*.py
	;;
typescript) # Biome and tsc, on the library and its tests
	need typescript-tools
	stamp=sdk/typescript/node_modules/.limpet-library-stamp
	rm -rf $stamp sdk/typescript/dist
	npm run --prefix sdk/typescript --silent lint
	touch $stamp # the type checker has also built the library
	lint_typescript_files examples/coder/page/*.{js,tsx} examples/conversation/*.{mts,tsx} tests/libraries/ai/*.mts
	;;
web) # the types of the dashboard, and that web/dist is current
	need web-tools
	(cd web && npx tsc -p .)
	go run ./web/build -check
	;;
measure) # the workers of make measure and make peer-bench
	need golangci-lint typescript
	scripts/install-sdks.sh bench/measure/workers/restate-sdk
	lint_typescript_files bench/measure/workers/{.,restate-sdk}/*.mts
	$node_tools/tsc -p bench/measure/workers
	cd bench/measure/peers/sdks
	lint_go_module
	;;
*) refuse_name "$1" ;;
esac
