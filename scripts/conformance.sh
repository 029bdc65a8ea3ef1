#!/usr/bin/env bash
# Tests each promise that the SDKs' documentation makes about sticky assignment and durable
# tasks, with the published SDKs and a cluster of three nodes. Each test runs twice: without
# faults, and while a node is killed every ten seconds. Usage: scripts/conformance.sh [PART ...].
# A part selects the steps whose name contains it, for example python, typescript/kills or durable.
# The Python SDK 2 is called python, and the SDK 1 python-1. --shard K/N instead of parts selects the Kth of N parts of all steps.
# The steps with a load balancer run only if a part names it: haproxy or nginx. They don't use TLS.
#
# You need Go, Node 20, npm and Python 3.11 with venv. LIMPET_BIN is the program to test (default:
# bin/limpet). LIMPET_DEV_TLS=tls uses TLS, and mtls also client certificates. The results are also
# written to .cache/conformance.tsv, their numbers to .cache/counts, and logs to .cache/conformance.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

scripts/install-sdks.sh tests/hatchet/typescript
# shellcheck source=../tests/hatchet/driver/env.sh
. tests/hatchet/driver/env.sh
if [ ! -x "$LIMPET_BIN" ]; then
	echo "no $LIMPET_BIN: build it first (make build), or name one in LIMPET_BIN" >&2
	exit 1
fi
exec "$python" tests/hatchet/conformance/conformance.py "$@"
