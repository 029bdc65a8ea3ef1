#!/usr/bin/env bash
# Tests examples/chat and examples/browser. `make example-test` and `make chat-trial` install the tools for this script.
#
#	scripts/example-test.sh                   all tests
#	scripts/example-test.sh ARGUMENT ...      only the tests that these arguments of pytest select
#	scripts/example-test.sh --trial FLAG ...  the trial with the model; --help lists the flags
#
# The numbers of passed, failed and skipped tests are written to .cache/counts, and logs to .cache/examples.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

venv=$PWD/.cache/venv-examples
logs=.cache/examples
requirements=(examples/{chat,browser}/requirements.txt tests/examples/requirements.txt)

export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet} PYTHONPATH=$PWD/sdk/python:$PWD/tests/sdk/python
unset PYTHONDONTWRITEBYTECODE # Each worker would compile PyTorch again.

# On Linux, PyTorch needs 5 GB with its libraries for GPUs. uv installs them in a fraction of pip's time.
install() {
	local stamp
	stamp=$(cat "${requirements[@]}" | sha256sum)
	[ "$stamp" != "$(cat "$venv/.limpet-stamp" 2>/dev/null)" ] || return 0
	echo "python environment in $venv"
	rm -rf "$venv"
	python3 -m venv --without-pip "$venv"
	.tools/uv/bin/uv pip install --quiet --cache-dir "$venv/downloads" --python "$venv" "${requirements[@]/#/--requirement=}"
	rm -rf "$venv/downloads"
	echo "$stamp" >"$venv/.limpet-stamp"
}

if [ "${1:-}" = --trial ]; then
	install
	exec "$venv/bin/python" tests/examples/trial.py "${@:2}"
fi

# run_tests PART ARGUMENT...: runs pytest, and writes the counts to a file for this part.
run_tests() {
	local status=0
	"$venv/bin/python" -m pytest -q -p no:cacheprovider --basetemp "$logs/$1" --junit-xml "$logs/$1.xml" tests/examples "${@:2}" || status=1
	python3 - "$logs/$1.xml" >".cache/counts/examples-$1" <<-'PY'
		import sys, xml.etree.ElementTree as xml
		suite = xml.parse(sys.argv[1]).find("testsuite")
		tests, failures, errors, skipped = (int(suite.get(name)) for name in ("tests", "failures", "errors", "skipped"))
		print(tests - failures - errors - skipped, failures + errors, skipped)
	PY
	return "$status"
}

mkdir -p "$logs" .cache/counts
rm -f .cache/counts/examples-* "$logs"/*.xml
make --no-print-directory deps DEBIAN="${CHROMIUM:-chromium}=chromium" &
chromium=$!
install
wait "$chromium"

if [ $# -gt 0 ]; then
	run_tests selected "$@"
	exit
fi

# The model keeps one core busy, so the other tests run at the same time.
status=0
run_tests model -k model >"$logs/model.log" 2>&1 &
model=$!
run_tests other -k "not model" || status=1
wait "$model" || status=1
cat "$logs/model.log"
exit "$status"
