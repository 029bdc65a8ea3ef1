#!/usr/bin/env bash
# Runs one of the suites of `make long-test` and `make release-test` that have no target of their own:
# `make suite NAME=... ARGS=...`. CONTRIBUTING.md and tests/README.md describe the suites and their arguments.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/names.sh

name=${1:-}
shift || true

tour_dashboard() {
	need limpet typescript web-tools chromium
	rm -rf .cache/ui-test
	go run ./web/build -tests "$PWD/.cache/ui-test"
	scripts/node-test.sh dashboard-units "$PWD/.cache/ui-test"
	scripts/node-test.sh dashboard-tour web/test/tour.mjs
}

case $name in
typescript) # the TypeScript library, also with real clusters
	need limpet typescript
	scripts/typescript-test.sh "$@"
	;;
previous-release) # this build together with the previous release; ARGS go to the contract's pytest
	need limpet node python probes
	scripts/previous-release.sh "$@"
	;;
dashboard-tour) # the dashboard's unit tests, and its main screens
	tour_dashboard
	;;
dashboard) # the tour, all actions, and pictures into .cache/ui
	scripts/lint.sh web
	tour_dashboard
	scripts/node-test.sh dashboard --test-concurrency 1 web/test/browser.mjs web/test/actions.mjs
	;;
pages) # the ports of keys in Chromium, also behind nginx: an honest page and a hostile one
	need limpet typescript web-tools chromium nginx=nginx-light
	scripts/node-test.sh pages "$@" web/test/pages.mjs
	;;
examples) # the examples chat, browser, interpreter and postgres
	need limpet uv curl=curl pg_lsclusters=postgresql chromium
	scripts/example-test.sh "$@"
	;;
tabs) # three tabs under faults; ARGS=-s prints their pauses
	need limpet uv chromium
	scripts/example-test.sh --tabs "$@"
	;;
agents) # the adapters and recipes for agent libraries, in fake clusters; ARGS go to pytest
	need typescript agent-libraries node-22
	status=0
	scripts/example-test.sh --agents "$@" || status=1
	cd sdk/typescript
	PATH=$PWD/../../.tools/node-22/bin:$PATH ../../scripts/node-test.sh agents-typescript --import tsx --test-timeout 240000 test/ai/*.test.mts
	exit $status
	;;
agents-cluster) # the recipes for agents, and Pydantic AI's adapter for Hatchet, with real nodes
	need limpet agent-libraries
	scripts/example-test.sh --agents-cluster "$@"
	;;
coder) # the types of examples/coder, and its chat and preview under faults
	need limpet coder agent-libraries chromium
	examples/coder/node_modules/.bin/tsc -p examples/coder/page
	scripts/example-test.sh --coder "$@"
	;;
conversation) # the types of examples/conversation, and its page in two tabs
	need limpet typescript agent-libraries node-22 chromium
	PATH=$PWD/.tools/node-22/bin:$PATH
	scripts/install-sdks.sh examples/conversation
	examples/conversation/node_modules/.bin/tsc -p examples/conversation
	npm run --prefix examples/conversation --silent build
	scripts/example-test.sh --conversation "$@"
	;;
deploy) # the files in deploy, and the chart; needs micromamba
	need gotestsum kubernetes systemd-analyze=systemd
	KUBERNETES_BIN=$PWD/.tools/kubernetes/bin scripts/go-test.sh --module deploy/check
	scripts/go-test.sh --module deploy/prometheus/check
	;;
sdk-gaps) # the parts of the published SDKs that Limpet doesn't serve
	need limpet node python
	scripts/sdk-check.sh
	;;
*) refuse_name "$name" ;;
esac
