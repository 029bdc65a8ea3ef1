#!/usr/bin/env bash
# Tests clusters of three nodes on this machine with the published SDKs: the example programs, and tests with many
# runs while nodes and workers are killed. tests/hatchet/driver/steps.py lists the steps and their groups.
#
#	scripts/sdk-test.sh             all steps
#	scripts/sdk-test.sh --short     the steps of `make test`: the Python library, and one cluster whose leader is killed
#	scripts/sdk-test.sh --long      the steps of `make long-test`
#	scripts/sdk-test.sh --release   the other steps, which are slow and rarely fail
#	scripts/sdk-test.sh --release KIND K/N    the Kth of N parts of these steps of one kind: contract, alone or scenarios
#	scripts/sdk-test.sh PART ...    the steps whose name contains a part, for example typescript or leader-kill
#	scripts/sdk-test.sh --set-up    only installs the SDKs and builds the program
#	scripts/sdk-test.sh --programs FLAG ...    generated durable programs; --help lists the flags
#
# You need Go, Node 20, npm and Python 3.11 with venv (Debian: nodejs npm python3-venv). LIMPET_BIN is the program to
# test; by default, the script builds it. LIMPET_DEV_TLS=tls uses TLS for all tests, and mtls also client certificates.
# The examples are always tested without TLS, with tls and with mtls. The numbers of passed, failed and skipped tests are
# written to .cache/counts, and logs to .cache/sdk.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

sdks=(examples/typescript tests/hatchet/typescript)
if [ "${1:-}" = --short ]; then sdks=(--newest); fi # these steps need no Node.js
scripts/install-sdks.sh "${sdks[@]}" &
installation=$!
if [ -z "${LIMPET_BIN:-}" ]; then
	echo "building bin/limpet"
	CGO_ENABLED=0 go build -trimpath -tags grpcnotrace -ldflags '-s -w' -o bin/limpet ./cmd/limpet
fi
wait "$installation"

# shellcheck source=../tests/hatchet/driver/env.sh
. tests/hatchet/driver/env.sh
case ${1:-} in
--set-up) ;;
--programs) exec "$python" tests/hatchet/programs/driver.py "${@:2}" ;;
*) exec "$python" tests/hatchet/driver/steps.py "$@" ;;
esac
