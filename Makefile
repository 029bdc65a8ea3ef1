# `make help` lists the targets. You need Go, git, make and bash, and a C compiler for the race detector. A target
# installs the other tools that it needs, in the versions of scripts/deps.sh.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Run each recipe as one script, so that it can use variables and loops.
.ONESHELL:
.SILENT:
MAKEFLAGS += --no-print-directory

CACHE := $(CURDIR)/.cache
NEED := scripts/deps.sh

# Only the command line sets NAME, because some systems have the name of the machine in this environment variable.
NAME :=
# A SLICE that is left in the environment must not reduce the tests of a release to one slice.
SLICE :=

# Builds record the commit. They must also work if git can't read the repository,
# for example in an exported archive or if another user owns the files.
ifneq ($(shell git rev-parse HEAD >/dev/null 2>&1 && echo yes),yes)
export GOFLAGS := $(GOFLAGS) -buildvcs=false
endif

# With -trimpath, checkouts in different directories share the build cache. With grpcnotrace, gRPC has no debug pages.
# They would import html/template. Then the linker keeps every exported method, and limpet is 20 % larger.
# No target keeps the data for debuggers, and the compiler is about 15 % faster without it.
export GOFLAGS := $(GOFLAGS) -trimpath -tags=grpcnotrace -gcflags=all=-dwarf=false

# Without cgo, limpet is a static program. Linters and tests use the same setting, so that no library is compiled twice.
export CGO_ENABLED := 0

# If the installed Go is too new for pebble, all targets use an older release. The template gives the reason.
OLDER_GO := $(shell go list -f "$$(cat scripts/toolchain.tmpl)" unsafe 2>/dev/null)
ifneq ($(OLDER_GO),)
export GOTOOLCHAIN := $(OLDER_GO)
endif

# Tests start hundreds of Python processes, which must not all compile their libraries again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help run coder demo build test go-test lint long-test release-test slices sdk-test conformance sim-test bugs upgrade suite \
	trial measure peer-bench fmt web generate golden packages record-release deps clean

help:
	awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-15s %s\n", $$1, $$2 }' Makefile

run: build ## start a cluster of three nodes on this machine
	bin/limpet dev --nodes 3 $(ARGS)

coder: build ## start examples/coder, a coding agent with a live preview
	$(NEED) coder
	PATH="$(CACHE)/venv-coder/bin:$$PATH" PYTHONPATH="$(CURDIR)/sdk/python" LIMPET_BIN="$(CURDIR)/bin/limpet" \
		exec bin/limpet dev --watch 'examples/coder/*.py' $(ARGS) -- examples/coder/start.sh

demo: build ## kill the leader and a worker, and check that no state is lost
	bin/limpet dev --nodes 3 --demo --check

build: ## build bin/limpet, a static program
	echo "building bin/limpet$(OLDER_GO:%= with %, because your Go is too new for a library); the first build takes some minutes"
	total=$$(go list -deps ./cmd/limpet | wc -l)
	compiled=0
	# -v prints the name of each compiled package. Count these lines, and print all other messages.
	go build -v -ldflags "-s -w" -o bin/limpet ./cmd/limpet 2>&1 | while IFS= read -r line; do
		if [[ "$$line" =~ ^[a-z0-9][^\ :]*$$ ]]; then
			compiled=$$((compiled + 1))
			if [ $$((compiled % 50)) -eq 0 ]; then echo "  $$compiled of $$total packages"; fi
		else
			echo "$$line" >&2
		fi
	done

# Recipes with the functions of scripts/parts.sh use the program that `make build` has built.
PARTS := export LIMPET_BIN=$(CURDIR)/bin/limpet && . scripts/parts.sh

# The background parts of `make test` and `make long-test` use the cores while other parts wait for real clusters.
test: build ## test the central packages, the Python library and a real cluster
	$(NEED) gotestsum
	$(PARTS)
	in_background() { part make go-test ARGS=--short; }
	start_background in_background
	REQUIRE_TOOLS=yes part make sdk-test ARGS=--short
	await_background
	results

go-test: ## run all Go tests, or ARGS="-run X ./fsm/tests", or ARGS=--race
	$(NEED) gotestsum
	scripts/go-test.sh $(ARGS)

lint: ## run the linters and type checkers, or a part: NAME=python
	scripts/lint.sh $(NAME)

# The SDK suites come first, because they install the SDKs that the examples of the pages need.
long-test: build ## run the other tests that every change must pass
	$(NEED) debian gotestsum
	$(PARTS)
	in_background() { part make go-test ARGS="--long --except real-time"; }
	start_background in_background
	part make sdk-test ARGS=--long
	part make suite NAME=typescript
	part make suite NAME=agents
	part make go-test ARGS="--long --only real-time"
	part make suite NAME=dashboard-tour
	await_background
	results

release-test: ## run the tests of a release (root; about 2 h), or one SLICE=name
	scripts/slices.sh run $(SLICE)

slices: ## list the slices of make release-test
	scripts/slices.sh list

# scripts/sdk-test.sh lists the other arguments. For this target and the next, TLS=tls or TLS=mtls connects over TLS.
sdk-test: ## test the SDKs and libraries, or a part: ARGS=library
	$(NEED) python $(if $(filter --short,$(ARGS)),,node probes) $(if $(filter --short --long,$(ARGS)),,tc=iproute2 openssl=openssl)
	$(TLS:%=LIMPET_DEV_TLS=%) scripts/sdk-test.sh $(ARGS)

conformance: build ## test sticky runs and durable tasks with each SDK, under faults
	$(NEED) debian
	LIMPET_DEV_TLS=$(TLS) LIMPET_BIN=$(CURDIR)/bin/limpet scripts/conformance.sh $(ARGS)

# .cache/sim-missed lists the branches that no scenario executed. contributing/fault-tests.md gives the reasons.
SIM_JUDGES := ./fsm/...,./scheduler,./scheduler/explain,./cluster/...,./transport/session
SIM_BOUND ?= 4m

sim-test: ## play 2,000 simulated scenarios, or ARGS="-seeds 100 -from 7"
	mkdir -p $(CACHE)
	go test -c -cover -coverpkg=$(SIM_JUDGES) -o $(CACHE)/sim.test ./faults/sim
	$(CACHE)/sim.test -test.run 'TestScenarios|TestNamedScenarios' -test.timeout 20m -test.coverprofile=$(CACHE)/sim.cover \
		-seeds 2000 -bound $(SIM_BOUND) -times 3 -shrink 40 $(ARGS) -test.v 2>&1 \
		| grep -v -e '^ *--- PASS: .*/' -e '^=== '
	awk -v missed=$(CACHE)/sim-missed -f scripts/branches.awk $(CACHE)/sim.cover

bugs: ## check that the simulator finds each deliberate bug
	mkdir -p $(CACHE)
	go run ./faults/bugs/overlay $(CACHE)/bugs
	go test -vet=off -overlay $(CACHE)/bugs/overlay.json -c -o $(CACHE)/bugs.test ./faults/sim
	cd faults/sim
	$(CACHE)/bugs.test -test.run TestEveryBugIsCaught -test.timeout 3h -tries 1000 $(ARGS) -test.v 2>&1 | grep -v -e '^ *--- PASS: .*/' -e '^=== '

# The previous release is the first row of the table in docs/cluster/restart-and-upgrade.md.
UPGRADE_FROM ?= $(shell awk '$$1 == "|" && $$2 ~ /^[0-9]+\./ { print $$2; exit }' docs/cluster/restart-and-upgrade.md)

# $(call commit-of,RELEASE) is the commit of a release in the table of docs/cluster/restart-and-upgrade.md. Other names stay unchanged.
commit-of = $(or $(shell awk -v release='$(1)' '$$1 == "|" && $$2 == release { gsub(/`/, "", $$4); print $$4 }' docs/cluster/restart-and-upgrade.md),$(1))

upgrade: build ## test a rolling upgrade from the previous release, or UPGRADE_FROM
	if ! git cat-file -e "$(call commit-of,$(UPGRADE_FROM))^{commit}" 2>/dev/null; then
		echo 'UPGRADE_FROM is "$(UPGRADE_FROM)": must be a commit of this clone, or a release in' \
			'docs/cluster/restart-and-upgrade.md; a shallow clone needs git fetch --unshallow' >&2
		exit 2
	fi
	rm -rf $(CACHE)/older && mkdir -p $(CACHE)/older
	git archive $(call commit-of,$(UPGRADE_FROM)) | tar -x -C $(CACHE)/older
	(cd $(CACHE)/older && go build -trimpath -ldflags "-s -w" -o ../limpet-older ./cmd/limpet)
	rm -rf $(CACHE)/older
	# The older program runs the scenario, so the workers, clients and agents have its libraries.
	$(CACHE)/limpet-older lab run --scenario upgrade --bin $(CACHE)/limpet-older --newer $(CURDIR)/bin/limpet --dir $(CACHE)/upgrade $(ARGS)

suite: ## run one test suite: NAME=typescript; without NAME, list them
	scripts/suite.sh "$(NAME)" $(ARGS)

trial: ## run one long trial: NAME=fuzz; without NAME, list them
	scripts/trial.sh "$(NAME)" $(ARGS)

measure: ## run one measurement: NAME=sdks; without NAME, list them
	go build -o $(CACHE)/bin/measure ./bench/measure
	exec $(CACHE)/bin/measure -install "$(NAME)" $(ARGS)

peer-bench: ## compare with Restate, NATS JetStream and nginx (Linux; 50 min)
	$(MAKE) measure NAME=peers
	$(if $(ARGS),,$(MAKE) measure NAME=ports)

fmt: ## format the Go code
	$(NEED) golangci-lint
	.tools/bin/golangci-lint fmt

web: ## build web/dist, the dashboard, from web/src
	$(NEED) web-tools
	(cd web && npx tsc -p .)
	go run ./web/build

generate: ## generate code from api/**/*.proto; ARGS=--check only compares
	scripts/generate.sh $(ARGS)

golden: ## record the Raft logs that later builds must replay
	go test ./faults/sim -count=1 -timeout 1h -run TestRecordLogs -record $(CURDIR)/fsm/tests/testdata/golden -from 1 -seeds 1000 -v $(ARGS)

packages: ## build all packages into dist/, or only ARGS=wheel or ARGS=npm
	case "$(ARGS)" in wheel) $(NEED) hatchling ;; npm) $(NEED) node ;; *) $(NEED) packagers ;; esac
	scripts/packages $(ARGS)

record-release: build ## record the data of this commit as a release: RELEASE=0.2.0
	$(NEED) typescript agent-libraries node-22
	go run ./tests/record -version "$(RELEASE)"
	PYTHONPATH=sdk/python .cache/venv-agents/bin/python tests/libraries/ai/test_recorded_histories.py "$(RELEASE)"
	cd sdk/typescript
	PATH="$(CURDIR)/.tools/node-22/bin:$$PATH" RECORD_RELEASE="$(RELEASE)" node --import tsx test/ai/recorded.test.mts

deps: ## install Debian packages for tests (as root), or tools by NAME
	$(NEED) $(NAME)

clean: ## delete what was built, except for the tools
	rm -rf bin .cache
