#!/usr/bin/env bash
# Runs the tests of the TypeScript library with the program in LIMPET_BIN or bin/limpet. `make suite NAME=typescript`
# builds both first. Arguments are flags of `node --test`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet}

cd sdk/typescript
# The time limit also fails a file whose process doesn't exit. The files mostly wait, so two run at a time.
../../scripts/node-test.sh typescript --import tsx --test-timeout 240000 --test-concurrency 2 "$@" test/*.test.mts examples/*.test.mts
