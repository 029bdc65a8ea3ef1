#!/usr/bin/env bash
# Lists the methods, fields and enum values of the published SDKs that Limpet doesn't serve. It fails if the list differs
# from tests/hatchet/check/gaps.txt, or if the test of the feature clients fails.
#
#	scripts/sdk-check.sh            records the answers of a new cluster, and compares
#	scripts/sdk-check.sh ANSWERS    compares with the answers that tests/hatchet/features/main.py has recorded
#
# PYTHON_SDK and TYPESCRIPT_SDK each name a further version to compare. LIMPET_BIN is the program to test.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

work=.cache/sdk-check
python=.cache/venv/bin/python
answers=${1:-}
status=0
rm -rf "$work"
mkdir -p "$work/sdks"
scripts/install-sdks.sh tests/hatchet/typescript

"$python" tests/hatchet/check/describe_python.py >"$work/sdks/python-2.json"
.cache/venv-1/bin/python tests/hatchet/check/describe_python.py >"$work/sdks/python-1.json"
node tests/hatchet/check/describe_typescript.cjs tests/hatchet/typescript >"$work/sdks/typescript.json"
if [ -n "${PYTHON_SDK:-}" ]; then
	python3 -m venv "$work/venv"
	"$work/venv/bin/pip" install -q --disable-pip-version-check "hatchet-sdk==$PYTHON_SDK"
	"$work/venv/bin/python" tests/hatchet/check/describe_python.py >"$work/sdks/python-other.json"
	[[ $PYTHON_SDK == 1.* ]] || python=$work/venv/bin/python # the test of the feature clients needs the SDK 2
fi
if [ -n "${TYPESCRIPT_SDK:-}" ]; then
	npm install --prefix "$work/npm" --ignore-scripts --no-audit --no-fund --loglevel=error \
		"@hatchet-dev/typescript-sdk@$TYPESCRIPT_SDK" typescript@5.9.3
	node tests/hatchet/check/describe_typescript.cjs "$work/npm" >"$work/sdks/typescript-other.json"
fi

if [ -z "$answers" ]; then
	answers=$work/features/answers.json
	LIMPET_BIN=${LIMPET_BIN:-bin/limpet} "$python" tests/hatchet/features/main.py --dir "$work" || status=1
fi
go run ./tests/hatchet/check -answers "$answers" "$work"/sdks/*.json || status=1
exit "$status"
