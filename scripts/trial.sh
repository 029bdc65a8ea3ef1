#!/usr/bin/env bash
# Runs one of the long searches and trials, which no group of tests contains: `make trial NAME=... ARGS=...`.
# contributing/fault-tests.md and tests/README.md describe the trials and their arguments.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/names.sh

name=${1:-}
shift || true
cache=$PWD/.cache
mkdir -p "$cache"

case $name in
search) # make sim-test, more random cases, and races in all packages
	make --no-print-directory sim-test
	CGO_ENABLED=1 go test -race -vet=off -timeout 40m ./cmd/... ./fsm/... ./scheduler/...
	for package in $(grep -rl --include='*_test.go' 'testkit\.Check(' . | xargs -n 1 dirname | sort -u); do
		go test -vet=off -timeout 40m "$package" -rapid.checks=400 -rapid.seed=0
	done
	;;
soak) # simulated scenarios without an end; ARGS="-from 1000000"
	mkdir -p "$cache/soak"
	go test -c -o "$cache/sim.test" ./faults/sim
	"$cache/sim.test" -test.run TestScenarios -test.timeout 0 -seeds 1000000000 -shrink 40 -dump "$cache/soak" "$@"
	;;
fuzz) # each fuzz test for FUZZ_TIME=10m, or FUZZ=./PACKAGE:FuzzX
	# Inputs that fail are saved in testdata/fuzz, in the directory of the test.
	all=$(grep -roE --include='*_test.go' --exclude-dir=node_modules --exclude-dir=testdata '^func Fuzz\w+' . | sed 's|/[^/]*:func |:|')
	for target in ${FUZZ:-$all}; do
		go test -run '^$' -fuzz "^${target#*:}\$" -fuzztime "${FUZZ_TIME:-10m}" -fuzzminimizetime 5s "${target%:*}"
	done
	;;
model) # the formal model of pins and leases (2 min)
	need spin=spin gcc=gcc
	scripts/model.sh "$@"
	;;
lab) # the fault lab's checks of invariants (root; 20 min)
	need libraries
	LIMPET_LAB=all go test -count=1 -timeout 50m -v -run 'TestScenarios|TestClasses|TestPorts' ./faults/lab
	;;
lab-classes) # classes under random faults, with Porcupine (root; 2 min)
	need libraries
	go test -count=1 -timeout 0 -v -run TestClasses_Release ./faults/lab -classes-dir "$cache/lab-classes" -classes-args="$*"
	;;
lab-bugs) # the fault lab with each deliberate bug (root; 20 min)
	# Only the nodes are built with the bugs, and the lab itself without them. ARGS="-bug no-dedup -from 7" selects a part.
	go build -o "$cache/limpet" ./cmd/limpet
	go run ./faults/bugs/overlay "$cache/bugs"
	go build -overlay "$cache/bugs/overlay.json" -o "$cache/limpet-bugs" ./cmd/limpet
	go test -c -o "$cache/lab.test" ./faults/lab
	"$cache/lab.test" -test.run TestEveryBugIsCaught -test.timeout 3h -judge "$cache/limpet" -buggy "$cache/limpet-bugs" "$@" -test.v
	;;
restore) # a backup under load, the loss of all disks, and a restore
	need limpet
	bin/limpet lab run --scenario restore --dir "$cache/restore" "$@"
	;;
programs) # 500 generated durable programs under faults (5 min)
	need node python
	scripts/sdk-test.sh --programs "$@"
	;;
proxy) # durable tasks behind HAProxy and nginx (15 min)
	need limpet node python haproxy=haproxy nginx=nginx-light
	scripts/conformance.sh haproxy nginx
	;;
chat) # 500 messages to examples/chat under faults
	need limpet uv curl=curl
	scripts/example-test.sh --trial "$@"
	;;
agents) # an adapter for agents with 100 killed workers: ARGS="--language typescript"
	need limpet typescript agent-libraries node-22
	scripts/example-test.sh --agents-trial "$@"
	;;
models) # examples/models with llama.cpp and OpenAI's client (2 min)
	need limpet uv
	command -v llama-server >/dev/null || need llama
	PATH=$PATH:$PWD/.tools/llama/bin scripts/example-test.sh --models-trial "$@"
	;;
folders) # 200 git checkouts under faults, and cleaning up (4 min)
	need limpet python git=git
	scripts/install-sdks.sh --newest
	# shellcheck source=../tests/hatchet/driver/env.sh
	. tests/hatchet/driver/env.sh
	PYTHONPATH=$PYTHONPATH:$cache/pytest "$python" -m pytest -v -p no:cacheprovider --basetemp "$cache/folders" tests/libraries/contract/folder_trial.py "$@"
	;;
slow-loads) # two models behind ports that load for 70 s each, with room for one (3 min)
	need limpet python probes
	scripts/install-sdks.sh --newest
	# shellcheck source=../tests/hatchet/driver/env.sh
	. tests/hatchet/driver/env.sh
	PYTHONPATH=$PYTHONPATH:$cache/pytest "$python" -m pytest -v -p no:cacheprovider tests/libraries/contract/slow_load_trial.py "$@"
	;;
ports) # Vite, Jupyter, Playwright, git and OpenAI's client at ports
	need limpet uv node chromium git=git
	scripts/port-trial.sh programs "$@"
	;;
frameworks) # Next.js, Django, Rails and seven more behind nginx (7 min)
	PATH=$PATH:/usr/sbin need limpet uv node-22 chromium nginx=nginx-light openssl=openssl javac=default-jdk-headless mvn=maven
	# Debian's package rails conflicts with other builds of Node.js. Two libraries without a program come with puma.
	need rails=ruby-rails bundle=bundler puma=puma puma=ruby-sqlite3 puma=ruby-listen
	scripts/port-trial.sh frameworks "$@"
	;;
ports-load) # 2 GB each way, stalled readers and 5,000 WebSockets
	need limpet uv node
	scripts/port-trial.sh load "$@"
	;;
dashboard-load) # the dashboard with 10,000 workers and 100,000 runs
	need limpet typescript chromium
	scripts/lint.sh web
	node web/test/load.mjs bin/limpet "$@"
	;;
packages) # each package, installed outside the checkout (root; 5 min)
	need package-tools node-22 umoci=umoci ip=iproute2
	scripts/package-trial.sh "$@"
	;;
*) refuse_name "$name" ;;
esac
