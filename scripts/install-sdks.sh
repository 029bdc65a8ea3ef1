#!/usr/bin/env bash
# Installs the published SDKs that tests use, all at the same time, unless they are up to date.
#
#	scripts/install-sdks.sh [--newest] [DIRECTORY ...]
#
# The Python SDK 2 goes into .cache/venv, and the Python SDK 1 into .cache/venv-1. pytest goes into .cache/pytest.
# In each DIRECTORY, the script also installs the npm packages of its lock file. --newest leaves out the Python SDK 1.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

requirements=tests/hatchet/python

# fresh STAMP FILE...: succeeds if the files have not changed since the stamp was written.
fresh() {
	[ -e "$1" ] && [ "$(cat "${@:2}" | sha256sum)" = "$(cat "$1")" ]
}

# install_node DIRECTORY
install_node() {
	local files=("$1/package.json" "$1/package-lock.json") stamp=$1/node_modules/.limpet-stamp
	fresh "$stamp" "${files[@]}" && return 0
	echo "npm ci in ${1#"$PWD"/}"
	(cd "$1" && npm ci --include dev --ignore-scripts --no-audit --no-fund --loglevel=error)
	cat "${files[@]}" | sha256sum >"$stamp"
}

# install_python DIRECTORY REQUIREMENTS...: creates a virtual environment. uv fails if the files name different versions.
install_python() {
	local files=("${@:2}") stamp=$1/.limpet-stamp
	fresh "$stamp" "${files[@]}" && return 0
	echo "python environment in $1"
	rm -rf "$1"
	python3 -m venv --without-pip "$1"
	.tools/uv/bin/uv pip install --quiet --python "$1" "${files[@]/#/--requirement=}"
	PYTHONDONTWRITEBYTECODE='' "$1/bin/python" -c 'import hatchet_sdk' # compiles only the modules that the SDK uses
	cat "${files[@]}" | sha256sum >"$stamp"
}

# install_pytest: installs pytest into a directory for PYTHONPATH, so that .cache/venv has only the libraries of the SDK.
install_pytest() {
	local file=sdk/python/tests/requirements.txt stamp=.cache/pytest/.limpet-stamp
	fresh "$stamp" "$file" && return 0
	rm -rf .cache/pytest
	.tools/uv/bin/uv pip install --quiet --python .cache/venv --target .cache/pytest --no-deps --requirement "$file"
	sha256sum <"$file" >"$stamp"
}

scripts/deps.sh uv

pids=()
trap 'kill "${pids[@]}" 2>/dev/null; exit 130' INT TERM HUP
{
	install_python .cache/venv "$requirements/requirements.txt" "$requirements/requirements-2.txt"
	install_pytest
} &
pids+=("$!")
if [ "${1:-}" = --newest ]; then
	shift
else
	install_python .cache/venv-1 "$requirements/requirements.txt" "$requirements/requirements-1.txt" &
	pids+=("$!")
fi
for directory in "$@"; do
	install_node "$directory" &
	pids+=("$!")
done

status=0
for pid in "${pids[@]}"; do wait "$pid" || status=1; done
exit "$status"
