#!/usr/bin/env bash
# Tests the examples, and the adapters and recipes for Python's agent libraries. suite.sh and trial.sh install the tools
# for this script.
#
#	scripts/example-test.sh [ARGUMENT ...]                 the tests that need no language model; the arguments go to pytest
#	scripts/example-test.sh --model [ARGUMENT ...]         the tests with the model, which installs 6 GB
#	scripts/example-test.sh --tabs [ARGUMENT ...]          the test of three tabs under faults
#	scripts/example-test.sh --coder [ARGUMENT ...]         the tests of examples/coder
#	scripts/example-test.sh --conversation [ARGUMENT ...]  the test of examples/conversation, with its agent libraries
#	scripts/example-test.sh --agents [ARGUMENT ...]        the tests in tests/libraries/ai that use a fake cluster
#	scripts/example-test.sh --agents-cluster [ARGUMENT ...]  the other tests in tests/libraries/ai
#	scripts/example-test.sh --trial FLAG ...               the trial with the model; --help lists the flags
#	scripts/example-test.sh --agents-trial FLAG ...        the trial of the adapters, with killed workers
#	scripts/example-test.sh --models-trial                 the trial of examples/models, which needs llama.cpp on the PATH
#
# The numbers of passed, failed and skipped tests are written to .cache/counts, and logs to .cache/examples.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

logs=.cache/examples counts=${TEST_RESULTS:-.cache}/counts
versions=tests/examples/requirements.txt
part=examples tests=(tests/examples) selection="not (model or tabs or conversation or coder)" requirements=(pyproject.toml examples/{browser,interpreter,postgres}/requirements.txt)
if [ "${1:-}" = --model ] || [ "${1:-}" = --trial ]; then
	part=examples-model selection=model requirements+=(examples/chat/requirements.txt)
elif [[ ${1:-} =~ ^--(coder|conversation|agents) ]]; then
	part=agents requirements=() # scripts/deps.sh installs this environment
	PATH=$PWD/.tools/node-22/bin:$PATH
elif [ "${1:-}" = --models-trial ]; then
	part=models requirements=(pyproject.toml examples/models/requirements.txt)
fi
venv=$PWD/.cache/venv-$part

export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet} PYTHONPATH=$PWD/sdk/python:$PWD/tests/hatchet/python
unset PYTHONDONTWRITEBYTECODE # Each worker would compile its libraries again.

# On Linux, PyTorch needs 5 GB with its libraries for GPUs. uv installs them in a fraction of pip's time.
install() {
	local stamp
	stamp=$(cat "$versions" "${requirements[@]}" | sha256sum)
	[ "$stamp" != "$(cat "$venv/.limpet-stamp" 2>/dev/null)" ] || return 0
	echo "python environment in $venv"
	rm -rf "$venv"
	python3 -m venv --without-pip "$venv"
	.tools/uv/bin/uv pip install --quiet --cache-dir "$venv/downloads" --python "$venv" --constraint "$versions" pytest "${requirements[@]/#/--requirement=}"
	rm -rf "$venv/downloads"
	echo "$stamp" >"$venv/.limpet-stamp"
}

if [ ${#requirements[@]} -gt 0 ]; then install; fi
case ${1:-} in
--trial) exec "$venv/bin/python" tests/examples/trial.py "${@:2}" ;;
--agents-trial) exec "$venv/bin/python" tests/libraries/ai/kill_trial.py "${@:2}" ;;
--models-trial) exec "$venv/bin/python" tests/examples/models_trial.py "${@:2}" ;;
--model) shift ;;
--coder) part=coder tests=(tests/examples/test_coder*.py) selection=coder && shift ;;
--conversation) part=conversation tests=(tests/examples/test_{conversation,support}.py) selection=conversation && shift ;;
--agents) tests=(tests/libraries/ai) selection="not cluster" && shift ;;
--agents-cluster)
	part=agents-cluster tests=(tests/libraries/ai) selection=cluster && shift
	# Pydantic AI's own adapter for Hatchet calls a private method of the SDK, which has other parameters in 2.6.
	export SDK_FOR_HATCHET_ADAPTER=$PWD/.cache/sdk-for-hatchet-adapter
	.tools/uv/bin/uv pip install --quiet --python "$venv" --no-deps --target "$SDK_FOR_HATCHET_ADAPTER" hatchet-sdk==2.3.0
	;;
--tabs) part=tabs selection=tabs && shift ;;
esac

mkdir -p "$logs" "$counts"
rm -f "$counts/$part" "$logs/$part.xml"
status=0
"$venv/bin/python" -m pytest -q -rs -p no:cacheprovider --strict-markers -m "$selection" --basetemp "$logs/$part" --junit-xml "$logs/$part.xml" "${tests[@]}" "$@" || status=1
python3 - "$logs/$part.xml" >"$counts/$part" <<'PY'
import sys, xml.etree.ElementTree as xml
suite = xml.parse(sys.argv[1]).find("testsuite")
tests, failures, errors, skipped = (int(suite.get(name)) for name in ("tests", "failures", "errors", "skipped"))
print(tests - failures - errors - skipped, failures + errors, skipped)
PY
exit "$status"
