# `make help` lists the targets. You need Go, git, make and bash, and a C compiler
# for the race detector. Other tools are installed into .tools when a target needs
# them, in the versions below.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Run each recipe as one script, so that it can use variables and loops.
.ONESHELL:

GOLANGCI_LINT := v2.15.0
GOTESTSUM := v1.13.0
PROTOC := 3.21.12
PROTOC_GEN_GO := v1.36.12
PROTOC_GEN_GO_GRPC := v1.6.2
NFPM := v2.48.0
HATCHLING := 1.33.0
TWINE := 6.2.0
RUFF := 0.17.8
MYPY := 2.5.0
UV := 0.13.15
KUBERNETES := 1.34.3
HELM := 4.2.0
ETCD := 3.4.16
RESTATE := 1.8.1
NATS := v2.15.3

TOOLS := $(CURDIR)/.tools
BIN := $(TOOLS)/bin
CACHE := $(CURDIR)/.cache
TYPESCRIPT_TOOLS := sdk/typescript/node_modules/.limpet-stamp
TYPESCRIPT_LIBRARY := sdk/typescript/node_modules/.limpet-library-stamp

# Programs that tests and generators need, and their Debian packages.
DEBIAN := curl=curl gcc=gcc g++=g++ git=git protoc=protobuf-compiler node=nodejs npm=npm python3=python3-venv ruby=ruby-full ip=iproute2

BROWSER_PACKAGE := $(or $(CHROMIUM),chromium)=chromium

# Builds record the commit. They must also work if git can't read the repository,
# for example in an exported archive or if another user owns the files.
ifneq ($(shell git rev-parse HEAD >/dev/null 2>&1 && echo yes),yes)
export GOFLAGS := $(GOFLAGS) -buildvcs=false
endif

# With -trimpath, checkouts in different directories share the build cache. With grpcnotrace, gRPC has no debug pages.
# They would import html/template. Then the linker keeps every exported method, and limpet is 20 % larger.
export GOFLAGS := $(GOFLAGS) -trimpath -tags=grpcnotrace

# Without cgo, limpet is a static program. Linters and tests use the same setting, so that no library is compiled twice.
export CGO_ENABLED := 0

# Tests start hundreds of Python processes, which must not all compile their libraries again.
unexport PYTHONDONTWRITEBYTECODE

COMMON_TARGETS := run demo build test go-test lint long-test release-test

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' -v common='$(COMMON_TARGETS)' '
		function show(target) { printf "  %-17s %s\n", target, text[target]; delete text[target] }
		/^[a-z][a-z-]*:.*## / { text[$$1] = $$2; all[++count] = $$1 }
		END {
			print "Common targets:"
			for (i = 1; i <= split(common, first, " "); i++) show(first[i])
			print "\nOther targets:"
			for (i = 1; i <= count; i++) if (all[i] in text) show(all[i])
		}' $(MAKEFILE_LIST)

.PHONY: build
build: ## build bin/limpet, a static program
	@echo "building bin/limpet; the first build takes some minutes"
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

.PHONY: run
run: build ## start a cluster of three nodes on this machine
	bin/limpet dev --nodes 3

.PHONY: demo
demo: build ## kill the leader and a worker while sample runs and conversations go on, and check that no state was lost (half a minute)
	bin/limpet dev --nodes 3 --demo --check

# The commit selects the samples of make long-test, so each commit tests other deliberate bugs and other races.
SAMPLE ?= $(shell git rev-parse HEAD 2>/dev/null || date +%F)

# Recipes with the functions of scripts/parts.sh use the program that `make build` has built.
PARTS := export LIMPET_BIN=$(CURDIR)/bin/limpet && . scripts/parts.sh

# The background parts of `make test` and `make long-test` use the cores while other parts wait for real clusters.
.PHONY: test
test: build $(TOOLS)/gotestsum@$(GOTESTSUM) ## run the quick tests: Go, the TypeScript library, and sticky runs with the SDKs while the leader is killed
	@$(PARTS)
	in_background() { part go-test ARGS="--short --only pure"; }
	start_background in_background
	part go-test ARGS="--short --except pure"
	part sdk-test ARGS=--short
	part typescript-test
	await_background
	results

# The SDK suites come first, because they install the SDKs that the examples of the pages need.
.PHONY: long-test
long-test: build deps $(TOOLS)/gotestsum@$(GOTESTSUM) ## run the other tests of .ci/run: long Go tests, SDK suites, pages, dashboard, an upgrade, and samples of bugs and races
	@$(PARTS)
	in_background() {
		part go-test ARGS="--long --except real-time"
		part race-test ARGS="--only virtual-time --sample $(SAMPLE)"
		part bugs ARGS="-sample 3 -sample-seed $(SAMPLE)"
	}
	start_background in_background
	part sdk-test ARGS=--long
	part go-test ARGS="--long --only real-time"
	part ui-tour
	part upgrade
	await_background
	part race-test ARGS="--only real-time"
	results

.PHONY: release-test
release-test: build deps lab-libraries package-tools $(TOOLS)/gotestsum@$(GOTESTSUM) ## run the tests that a release must pass in addition to .ci/run: SDKs, older libraries, packages, deployments, examples, more seeds, deliberate bugs, the race detector and the dashboard (root; over 1 h)
	@$(PARTS)
	rm -rf $(CACHE)/counts $(CACHE)/skipped
	# These two kill nodes and have time limits in real time, so nothing runs beside them.
	part conformance
	part sdk-test ARGS=--release
	in_background() { part bugs; }
	start_background in_background
	part go-test ARGS=--release
	part race-test
	part ui-test
	part example-test
	part example-test ARGS=--model
	part tabs-test
	part conversation-test
	part deploy-test
	part older-libraries
	await_background
	part count-tests
	results

.PHONY: test-all
test-all: ## run make test, make long-test and make release-test
	@$(PARTS)
	rm -rf $(CACHE)/counts $(CACHE)/skipped
	part test
	part long-test
	part count-tests
	part release-test
	results

# count-tests adds up the numbers in .cache/counts, and fails if a test has failed or was skipped unexpectedly.
.PHONY: count-tests
count-tests:
	@scripts/count-tests.sh

.PHONY: go-test
go-test: $(TOOLS)/gotestsum@$(GOTESTSUM) ## run all Go tests, or some of them: ARGS="-run X ./fsm"
	@scripts/go-test.sh $(ARGS)

.PHONY: race-test
race-test: $(TOOLS)/gotestsum@$(GOTESTSUM) ## run the tests of concurrent code with the race detector, or some tests: ARGS="-run X ./cluster"
	@scripts/go-test.sh --race $(ARGS)

# These tests take long and rarely find an error that `make test-all` misses.
.PHONY: search
search: sim-test ## run long searches: more scenarios and random cases, and the race detector for packages that make race-test leaves out
	@CGO_ENABLED=1 go test -race -vet=off -timeout 40m ./cmd/... ./fsm/... ./scheduler/...
	for package in $$(grep -rl --include='*_test.go' 'testkit\.Check(' . | xargs -n 1 dirname | sort -u); do
		go test -vet=off -timeout 40m $$package -rapid.checks=400 -rapid.seed=0
	done

# .cache/sim-missed lists the branches that no scenario executed. contributing/fault-tests.md gives the reasons.
SIM_JUDGES := ./fsm/...,./scheduler,./scheduler/explain,./cluster/...,./transport/session

SIM_BOUND ?= 4m

.PHONY: sim-test
sim-test: ## play 2,000 simulated scenarios, or as many as four minutes allow, and list the branches that they executed; ARGS="-seeds 100 -from 7" for others
	@mkdir -p $(CACHE)
	go test -c -cover -coverpkg=$(SIM_JUDGES) -o $(CACHE)/sim.test ./faults/sim
	$(CACHE)/sim.test -test.run 'TestScenarios|TestNamedScenarios' -test.timeout 20m -test.coverprofile=$(CACHE)/sim.cover \
		-seeds 2000 -bound $(SIM_BOUND) -times 3 -shrink 40 $(ARGS) -test.v 2>&1 \
		| grep -v -e '^ *--- PASS: .*/' -e '^=== '
	awk -v missed=$(CACHE)/sim-missed -f scripts/branches.awk $(CACHE)/sim.cover

.PHONY: golden
golden: ## record logs of the newest level of the rules, which all later builds must replay; it refuses a released level
	go test ./faults/sim -count=1 -run TestRecordLogs -record $(CURDIR)/fsm/testdata/golden -from 1 -seeds 1000 -v $(ARGS)

# Each target runs for the same time. Inputs that fail are saved in testdata/fuzz, in the directory of the test.
FUZZ_TIME ?= 10m
FUZZ = $$(grep -roE --include='*_test.go' --exclude-dir=node_modules --exclude-dir=testdata '^func Fuzz\w+' . | sed 's|/[^/]*:func |:|')

.PHONY: fuzz
fuzz: ## run all fuzz tests for 10 minutes each; FUZZ_TIME=1m for less, FUZZ=./cmd/limpet:FuzzSettings for one
	@for target in $(FUZZ); do
		go test -run '^$$' -fuzz "^$${target#*:}\$$" -fuzztime $(FUZZ_TIME) -fuzzminimizetime 5s "$${target%:*}"
	done

.PHONY: soak
soak: ## play simulated scenarios until you stop it; ARGS="-from 1000000" for other seeds
	@mkdir -p $(CACHE)/soak
	go test -c -o $(CACHE)/sim.test ./faults/sim
	$(CACHE)/sim.test -test.run TestScenarios -test.timeout 0 -seeds 1000000000 -shrink 40 -dump $(CACHE)/soak $(ARGS)

.PHONY: bugs
bugs: ## add each deliberate bug to the code, and count the simulated scenarios until a checker finds it; ARGS="-bug no-dedup -from 7" for a part
	@mkdir -p $(CACHE)
	go run ./faults/bugs/overlay $(CACHE)/bugs
	go test -vet=off -overlay $(CACHE)/bugs/overlay.json -c -o $(CACHE)/bugs.test ./faults/sim
	cd faults/sim
	$(CACHE)/bugs.test -test.run TestEveryBugIsCaught -test.timeout 3h -tries 1000 $(ARGS) -test.v 2>&1 | grep -v -e '^ *--- PASS: .*/' -e '^=== '

# Each package is tested by its own tests. The output contains the line of each change that no test notices.
MUTATE ?= ./scheduler ./scheduler/explain ./fsm/...

.PHONY: mutate
mutate: ## change the code in small ways, one at a time, and list the changes that no test notices; MUTATE=./fsm/state ARGS="-by fsm" for other packages, ARGS="-diff main" for changed lines, ARGS="-sim 400 -sample 60" to test with the simulator
	@go run ./internal/testtools/mutate $(ARGS) $(MUTATE)

.PHONY: lab
lab: lab-libraries ## run all scenarios of the fault lab that check invariants or classes (root; about 20 min)
	LIMPET_LAB=all go test -count=1 -timeout 50m -v -run 'TestScenarios|TestClasses' ./faults/lab

.PHONY: lab-classes
lab-classes: lab-libraries ## call classes under random faults, and check the answers with Porcupine (root; 2 min); ARGS="--languages go,python --duration 10m --seed 7"
	go test -count=1 -timeout 0 -v -run TestClasses_Release ./faults/lab -classes-dir $(abspath $(CACHE))/lab-classes -classes-args="$(ARGS)"

# Prepares the workers of the lab's scenario for classes.
.PHONY: lab-libraries
lab-libraries: typescript-library
	@$(MAKE) --no-print-directory deps DEBIAN="python3=python3-venv ip=iproute2"
	@scripts/install-sdks.sh

# Only the nodes are built with the bugs, and the lab itself without them.
.PHONY: lab-bugs
lab-bugs: ## run the fault lab with each deliberate bug until a checker finds it (root; about 20 min); ARGS="-bug no-dedup -from 7" for a part
	@mkdir -p $(CACHE)
	go build -o $(CACHE)/limpet ./cmd/limpet
	go run ./faults/bugs/overlay $(CACHE)/bugs
	go build -overlay $(CACHE)/bugs/overlay.json -o $(CACHE)/limpet-bugs ./cmd/limpet
	go test -c -o $(CACHE)/lab.test ./faults/lab
	$(CACHE)/lab.test -test.run TestEveryBugIsCaught -test.timeout 3h -judge $(CACHE)/limpet -buggy $(CACHE)/limpet-bugs $(ARGS) -test.v

.PHONY: sdk-test
sdk-test: ## test a real cluster with the published SDKs; ARGS=--short, --long or --release for a group, ARGS="python/calm" for a part, TLS=tls or TLS=mtls to connect over TLS
	@$(MAKE) --no-print-directory deps $(if $(filter --short,$(ARGS)),,probes) DEBIAN="node=nodejs npm=npm python3=python3-venv $(if $(filter --short --long,$(ARGS)),,tc=iproute2 openssl=openssl)"
	$(TLS:%=LIMPET_DEV_TLS=%) scripts/sdk-test.sh $(ARGS)

# Installs the SDK, the compiler and the linter of the TypeScript library, in the versions of its lock file.
$(TYPESCRIPT_TOOLS): sdk/typescript/package-lock.json
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm"
	npm ci --prefix sdk/typescript --include dev --no-audit --no-fund --ignore-scripts --loglevel error
	touch $@

.PHONY: typescript-library
typescript-library: $(TYPESCRIPT_LIBRARY)

$(TYPESCRIPT_LIBRARY): $(TYPESCRIPT_TOOLS) $(shell find sdk/typescript/src sdk/typescript/browser sdk/typescript/*.json) $(if $(wildcard sdk/typescript/dist),,typescript-dist-is-missing)
	@npm run --prefix sdk/typescript --silent build -- --noCheck
	touch $@

.PHONY: typescript-dist-is-missing

# Builds what the probes of tests/contract need.
.PHONY: probes
probes: typescript-library
	@go build -o $(CACHE)/probe ./tests/contract/probe

.PHONY: typescript-test
typescript-test: build typescript-library ## test the TypeScript library, also with a real cluster; ARGS="--test-name-pattern SIGTERM" for some tests
	@scripts/typescript-test.sh $(ARGS)

.PHONY: typescript-lint
typescript-lint: $(TYPESCRIPT_TOOLS) ## run Biome and the type checker on the TypeScript library and its tests, and Biome on examples/conversation
	@rm -f $(TYPESCRIPT_LIBRARY)
	npm run --prefix sdk/typescript --silent lint
	touch $(TYPESCRIPT_LIBRARY) # the type checker has also built the library
	sdk/typescript/node_modules/.bin/biome ci --error-on-warnings --indent-style space --line-width 120 \
		--javascript-formatter-quote-style single examples/conversation/*.mts

.PHONY: example-test
example-test: build uv ## test the examples chat, browser, interpreter and postgres; ARGS="-k browser" for a part, ARGS=--model for the language model (installs 6 GB)
	@$(MAKE) --no-print-directory deps DEBIAN="curl=curl pg_lsclusters=postgresql $(BROWSER_PACKAGE)"
	scripts/example-test.sh $(ARGS)

.PHONY: tabs-test
tabs-test: build uv ## watch a key in three tabs of Chromium through a deploy, a killed worker and killed nodes; ARGS=-s prints the pauses
	@$(MAKE) --no-print-directory deps DEBIAN="$(BROWSER_PACKAGE)"
	scripts/example-test.sh --tabs $(ARGS)

.PHONY: conversation-test
conversation-test: build typescript-library uv ## check the types of examples/conversation, and use it in two tabs of Chromium; ARGS="-k python" for one language
	@$(MAKE) --no-print-directory deps DEBIAN="$(BROWSER_PACKAGE)"
	scripts/install-sdks.sh examples/conversation
	examples/conversation/node_modules/.bin/tsc -p examples/conversation
	scripts/example-test.sh --conversation $(ARGS)

.PHONY: chat-trial
chat-trial: build uv ## send 500 messages to examples/chat through a deploy, a drain, killed workers and a killed leader; ARGS=--help for its flags
	@$(MAKE) --no-print-directory deps DEBIAN="curl=curl"
	scripts/example-test.sh --trial $(ARGS)

.PHONY: sdk-check
sdk-check: build ## list the methods, fields and values of the SDKs that Limpet doesn't serve; PYTHON_SDK=2.1.0 or TYPESCRIPT_SDK=1.34.0 for a new release
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm python3=python3-venv"
	PYTHON_SDK=$(PYTHON_SDK) TYPESCRIPT_SDK=$(TYPESCRIPT_SDK) scripts/sdk-check.sh

.PHONY: durable-programs
durable-programs: ## run 500 generated durable programs with TypeScript and both Python SDKs under faults (about 5 min); SDK=python SEED=17 COUNT=1 TIMES=30 for others
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm python3=python3-venv"
	scripts/sdk-test.sh --programs $(SDK:%=--sdk %) $(SEED:%=--seed %) $(COUNT:%=--count %) $(TIMES:%=--times %)

.PHONY: conformance
conformance: build deps ## test sticky runs and durable tasks with each SDK, also while nodes are killed; TLS=tls or TLS=mtls to connect over TLS
	@LIMPET_DEV_TLS=$(TLS) LIMPET_BIN=$(CURDIR)/bin/limpet scripts/conformance.sh $(ARGS)

.PHONY: proxy-test
proxy-test: build ## test durable tasks behind HAProxy and nginx while nodes restart (about 15 min)
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm python3=python3-venv haproxy=haproxy nginx=nginx-light"
	scripts/conformance.sh haproxy nginx

.PHONY: liveness
liveness: build lab-libraries ## run all scenarios of the fault lab that measure delays (about 1 h); ARGS="--only kill --times 5" for a part
	@$(MAKE) --no-print-directory deps DEBIAN="$(DEBIAN) ip=iproute2"
	scripts/sdk-test.sh --set-up >/dev/null # installs the SDKs
	go build -o $(CACHE)/bin/liveness ./tests/liveness
	$(CACHE)/bin/liveness $(ARGS)

.PHONY: retry-trial
retry-trial: build ## list, group and retry 10,000 failed runs among a million, beside a load and with a killed leader (about 12 min); ARGS=-help for its flags
	go run ./tests/retry $(ARGS)

.PHONY: drill
drill: build ## save a cluster under load, destroy it with all its disks, and restore it
	bin/limpet lab run --scenario restore --dir $(CACHE)/drill $(ARGS)

# The latest release whose nodes don't support the newest level of the rules.
UPGRADE_FROM ?= 0.2.0

# $(call commit-of,RELEASE) is the commit of a release in the table of docs/upgrade.md. Other names stay unchanged.
commit-of = $(or $(shell awk -v release='$(1)' '$$1 == "|" && $$2 == release { gsub(/`/, "", $$4); print $$4 }' docs/upgrade.md),$(1))

# $(call has-release,RELEASE) is a command that succeeds if the clone contains the release.
has-release = git cat-file -e "$(call commit-of,$(1))^{commit}" 2>/dev/null

# A command that ends the recipe unless the clone contains UPGRADE_FROM.
REQUIRE_RELEASE = $(call has-release,$(UPGRADE_FROM)) || { echo 'UPGRADE_FROM is "$(UPGRADE_FROM)": must be a commit of this clone, \
	or a release in docs/upgrade.md; a shallow clone needs git fetch --unshallow' >&2; exit 2; }

# A clone without release 0.0.1 has no history: it is shallow, an exported archive, or a copy of the files in a new
# repository. Only such a clone may skip the upgrade.
.PHONY: upgrade
upgrade: build ## upgrade a cluster of an older build node by node under load, with one node going back; UPGRADE_FROM=0.0.2 for another release or commit
	@if ! $(call has-release,$(UPGRADE_FROM)) && ! $(call has-release,0.0.1); then
		mkdir -p $(CACHE)/counts $(CACHE)/skipped
		echo "0 0 1" >$(CACHE)/counts/upgrade
		echo "make upgrade: this clone has no history" >$(CACHE)/skipped/upgrade
		echo "skipped the upgrade, because this clone has no history; git fetch --unshallow gets it"
		exit 0
	fi
	$(REQUIRE_RELEASE)
	rm -rf $(CACHE)/older && mkdir -p $(CACHE)/older
	git archive $(call commit-of,$(UPGRADE_FROM)) | tar -x -C $(CACHE)/older
	(cd $(CACHE)/older && go build -trimpath -ldflags "-s -w" -o ../limpet-older ./cmd/limpet)
	rm -rf $(CACHE)/older
	bin/limpet lab run --scenario upgrade --bin $(CACHE)/limpet-older --newer $(CURDIR)/bin/limpet --dir $(CACHE)/upgrade $(ARGS)

.PHONY: older-libraries
older-libraries: build probes ## test the libraries, nodes and agent of each release since 0.1.0 together with this build; ARGS=0.2.0 for one release
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm python3=python3-venv"
	scripts/older-libraries.sh $(ARGS)

.PHONY: record-release
record-release: ## record the interfaces and the data of a release, which later builds must keep: RELEASE=0.2.0
	@scripts/record-release.sh "$(RELEASE)" "$(call commit-of,$(RELEASE))"

.PHONY: model
model: ## check the formal model of pins and leases, and its broken variants (about 2 min); ARGS="show NAME" for the steps to one, ARGS=deep for more
	@$(MAKE) --no-print-directory deps DEBIAN="spin=spin gcc=gcc"
	scripts/model.sh $(ARGS)

.PHONY: deploy-test
deploy-test: $(TOOLS)/gotestsum@$(GOTESTSUM) $(TOOLS)/kubernetes@$(KUBERNETES)-$(HELM)-$(ETCD) ## check the files in deploy with the libraries that read them, and the chart with a Kubernetes API server; needs micromamba
	@KUBERNETES_BIN=$(TOOLS)/kubernetes/bin scripts/go-test.sh --module deploy/check
	scripts/go-test.sh --module deploy/prometheus/check

.PHONY: packages
packages: $(TYPESCRIPT_TOOLS) $(TOOLS)/nfpm@$(NFPM) $(TOOLS)/hatchling@$(HATCHLING) ## build archives, wheels, npm packages, Debian and RPM packages, a container image and the Helm chart into dist/; PLATFORMS=linux/amd64 for one platform
	@scripts/packages

.PHONY: wheel
wheel: $(TOOLS)/hatchling@$(HATCHLING) ## build only the Python package for this machine into dist/python
	@scripts/packages wheel

.PHONY: npm
npm: ## build only the npm packages for this machine into dist/npm
	@command -v npm >/dev/null || $(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm"
	scripts/packages npm

# The programs with which tests/packages checks the packages.
.PHONY: package-tools
package-tools: $(TYPESCRIPT_TOOLS) $(TOOLS)/nfpm@$(NFPM) $(TOOLS)/hatchling@$(HATCHLING) $(TOOLS)/twine@$(TWINE)
	@$(MAKE) --no-print-directory deps DEBIAN="lintian=lintian rpm=rpm unzip=unzip systemd-analyze=systemd"

.PHONY: package-trial
package-trial: package-tools ## install each package and a git URL outside the checkout, and run a stored class and sticky workflows with it (root; about 5 min)
	@$(MAKE) --no-print-directory deps DEBIAN="umoci=umoci ip=iproute2"
	scripts/package-trial.sh $(ARGS)

.PHONY: bench
bench: build ## measure three nodes and the limit of this machine into bench/results (about 10 min; BENCH_FULL=1 for large sizes, about 30 min)
	./scripts/bench.sh

PAIRS ?= 5
LOADS ?= 1,16,64,256

.PHONY: speed
speed: ## compare runs per second and processor time with a release: RELEASE=0.0.1; PAIRS=9 SECONDS=10 LOADS=64,256 for other measurements
	@if [ -z "$(RELEASE)" ]; then
		echo "no release to compare with: name its version, commit or tag, as in make speed RELEASE=0.0.1" >&2
		exit 1
	fi
	commit=$$(git rev-parse --verify --short=12 "$(call commit-of,$(RELEASE))^{commit}")
	old=$(CACHE)/limpet-$$commit new=$(CACHE)/limpet-worktree
	mkdir -p $(CACHE)
	if [ ! -x "$$old" ]; then
		source=$$(mktemp -d $(CACHE)/source-XXXXXX)
		trap 'rm -rf "$$source"' EXIT
		git archive "$$commit" | tar -x -C "$$source"
		GOFLAGS=-buildvcs=false $(MAKE) --no-print-directory -C "$$source" build # with the flags of the release
		mv "$$source/bin/limpet" "$$old"
	fi
	$(MAKE) --no-print-directory build
	cp bin/limpet "$$new" # so that a build during the measurement doesn't change it
	"$$new" bench throughput --compare "self:$$old" "self:$$new" --restart --dir $(CACHE) --loads $(LOADS) --rounds $(PAIRS) --duration $(or $(SECONDS),5)s $(ARGS)

.PHONY: sdk-speed
sdk-speed: build typescript-library ## measure runs with the Python and TypeScript SDKs, and calls of stateful classes, on three nodes (about 2 min); ARGS=--help for its flags
	@$(MAKE) --no-print-directory deps DEBIAN="python3=python3-venv"
	scripts/install-sdks.sh
	LIMPET_BIN=$${LIMPET_BIN:-bin/limpet} PYTHONPATH=sdk/python $(CACHE)/venv/bin/python sdk/python/speed/measure.py $(ARGS)

.PHONY: loss-speed
loss-speed: build lab-libraries probes ## measure how long a key waits when its worker is killed or frozen (about 35 min); ARGS="--only kills --times 3" for a part
	@LIMPET_BIN=$${LIMPET_BIN:-bin/limpet} PYTHONPATH=sdk/python $(CACHE)/venv/bin/python tests/contract/measure_lost_workers.py $(ARGS)

.PHONY: reload-speed
reload-speed: build lab-libraries ## measure the time from saving a file to the first answer of the new code under limpet dev (half a minute); ARGS=--help for its flags
	@LIMPET_BIN=$${LIMPET_BIN:-bin/limpet} $(CACHE)/venv/bin/python sdk/python/speed/measure_reload.py $(ARGS)

.PHONY: stored-speed
stored-speed: build ## measure stored classes on three nodes: calls, timers, and 800 MB of state (about 10 min, 12 GB of memory); ARGS=--help for its flags
	@$(MAKE) --no-print-directory deps DEBIAN="python3=python3-venv"
	scripts/install-sdks.sh
	LIMPET_BIN=$${LIMPET_BIN:-bin/limpet} PYTHONPATH=sdk/python $(CACHE)/venv/bin/python sdk/python/speed/measure_stored.py $(ARGS)

.PHONY: watch-speed
watch-speed: build ## measure 5,000 watchers of 1,000 keys on three nodes (1 min); ARGS=-help for its flags
	go run ./bench/watchers $(ARGS)

.PHONY: peer-bench
peer-bench: $(if $(LIMPET_BIN),,build) typescript-library $(TOOLS)/restate-server@$(RESTATE) $(TOOLS)/nats-server@$(NATS) $(CACHE)/venv-restate/.limpet-stamp ## measure calls beside Restate and NATS JetStream, with three nodes each (Linux; about 25 min); ARGS=-help for its flags
	@$(MAKE) --no-print-directory deps DEBIAN="ip=iproute2 unshare=util-linux"
	scripts/install-sdks.sh bench/peers/workers >&2
	go build -C bench/peers/sdks -o $(CACHE)/peer-bench .
	# bench/peers/network.go has the reason for the namespace.
	exec unshare --net --map-root-user sh -c 'ip link set lo up && exec "$$@"' sh $(CACHE)/peer-bench -program $(or $(LIMPET_BIN),bin/limpet) $(ARGS)

$(CACHE)/venv-restate/.limpet-stamp: bench/peers/workers/requirements.txt | uv
	@python3 -m venv --clear --without-pip $(@D)
	$(TOOLS)/uv/bin/uv pip install --quiet --python $(@D) --requirement $<
	touch $@

# The linter and the compiler are faster if they collect garbage less often.
LESS_GC := GOGC=400 GOMEMLIMIT=6GiB

# golangci-lint run also checks the format, but only of the files that this module builds on this platform.
UNBUILT_GO = $$(go list -f '{{range .IgnoredGoFiles}}{{$$.Dir}}/{{.}} {{end}}' ./...) $(dir $(wildcard */*/go.mod */*/*/go.mod))

.PHONY: lint
lint: ## check the format, run the linters, and check the module file
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm python3=python3-venv"
	# Most of these parts use one core. peer-lint comes last, because it installs the same SDKs as python-lint.
	$(MAKE) --no-print-directory --jobs 3 --output-sync --keep-going python-lint typescript-lint go-lint web-check
	$(MAKE) --no-print-directory peer-lint

.PHONY: go-lint
go-lint: $(TOOLS)/golangci-lint@$(GOLANGCI_LINT)
	@$(BIN)/golangci-lint fmt --diff $(UNBUILT_GO)
	$(LESS_GC) $(BIN)/golangci-lint run --allow-parallel-runners
	go mod tidy -diff

# Checks the parts of make peer-bench that need the SDKs of the peers. It installs no server.
.PHONY: peer-lint
peer-lint: $(TOOLS)/golangci-lint@$(GOLANGCI_LINT) $(TYPESCRIPT_TOOLS)
	@scripts/install-sdks.sh bench/peers/workers
	sdk/typescript/node_modules/.bin/biome ci --error-on-warnings --indent-style space --line-width 120 \
		--javascript-formatter-quote-style single bench/peers/workers/*.mts
	sdk/typescript/node_modules/.bin/tsc -p bench/peers/workers
	cd bench/peers/sdks
	$(LESS_GC) $(BIN)/golangci-lint run --allow-parallel-runners
	go mod tidy -diff

# All checkouts share this cache, as they share those of Go and golangci-lint.
MYPY_CACHE = $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/limpet/mypy

# ruff.toml selects the files. mypy checks those of them that are not tests, with the types of the SDK 2.
.PHONY: python-lint
python-lint: $(TOOLS)/ruff@$(RUFF) $(TOOLS)/mypy@$(MYPY) ## run ruff and the type checker on the Python files that ruff.toml doesn't exclude
	@$(TOOLS)/ruff/bin/ruff check
	$(TOOLS)/ruff/bin/ruff format --diff --quiet
	sources=$$($(TOOLS)/ruff/bin/ruff check --show-files | sed 's|^$(CURDIR)/||' | awk '/\.py$$/ && !/^tests\/|(^|\/)test_/')
	[ -n "$$sources" ] || exit 0
	scripts/install-sdks.sh
	MYPYPATH=$(CACHE)/pytest $(TOOLS)/mypy/bin/mypy --strict --cache-dir $(MYPY_CACHE) --python-executable $(CACHE)/venv/bin/python --follow-imports silent $$sources

.PHONY: fmt
fmt: $(TOOLS)/golangci-lint@$(GOLANGCI_LINT) ## format the Go code
	$(BIN)/golangci-lint fmt

# Installs the libraries of the dashboard in the versions of its lock file.
web/node_modules/.package-lock.json: web/package-lock.json
	@$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm"
	npm ci --prefix web --no-audit --no-fund --ignore-scripts --loglevel error
	touch $@

.PHONY: web
web: web/node_modules/.package-lock.json ## build web/dist, the dashboard, from web/src
	cd web && npx tsc -p . && cd ..
	go run ./web/build

.PHONY: web-check
web-check: web/node_modules/.package-lock.json ## check that web/dist matches web/src
	cd web && npx tsc -p . && cd ..
	go run ./web/build -check

UI_TEST := $(CACHE)/ui-test

.PHONY: ui-tools
ui-tools: build typescript-library web-check
	@$(MAKE) --no-print-directory deps DEBIAN="$(BROWSER_PACKAGE)"

.PHONY: ui-tour
ui-tour: ui-tools ## run the unit tests of the dashboard, and open its main screens in a real cluster
	@rm -rf $(UI_TEST)
	go run ./web/build -tests $(UI_TEST)
	scripts/node-test.sh dashboard-units $(UI_TEST)
	scripts/node-test.sh dashboard-tour web/test/tour.mjs

.PHONY: ui-test
ui-test: ui-tour ## run make ui-tour, test all actions of the dashboard, and take a picture of each screen into .cache/ui; UI_ONLY=runs,pins for some screens
	@scripts/node-test.sh dashboard --test-concurrency 1 web/test/browser.mjs web/test/actions.mjs

.PHONY: ui-load
ui-load: ui-tools ## test the dashboard with 10,000 workers and 100,000 unfinished runs while the leader is killed (some minutes); SECONDS=600 for longer
	@node web/test/load.mjs bin/limpet

# Directories with .proto files. Their imports are relative to api/, and the generated code is in the same directories.
PROTO_DIRS := api/compat api/compat/v1 api/limpet/v1
PROTOS = $(patsubst api/%,%,$(wildcard $(addsuffix /*.proto,$(PROTO_DIRS))))
# The root of the generated files. check-generated uses another one.
GENERATE_INTO ?= .

# The dashboard gets only types, and they describe the JSON of encodeJSON in transport/dashboard: 64-bit numbers and
# enums are strings, and only messages and optional fields can be absent.
TS_TYPES := web/src/api
TS_OPTIONS := onlyTypes=true,useJsonName=true,forceLong=string,useOptionals=messages,useAsyncIterable=true
TS_OPTIONS := $(TS_OPTIONS),stringEnums=true,enumsAsLiterals=true,unrecognizedEnum=false
TS_OPTIONS := $(TS_OPTIONS),exportCommonSymbols=false,annotateFilesWithVersion=false

.PHONY: generate
generate: $(TOOLS)/protoc-gen-go@$(PROTOC_GEN_GO) $(TOOLS)/protoc-gen-go-grpc@$(PROTOC_GEN_GO_GRPC) web/node_modules/.package-lock.json ## generate the Go code and the types of the dashboard from api/**/*.proto
	@if [ "$$(protoc --version 2>/dev/null)" != "libprotoc $(PROTOC)" ]; then
		echo "protoc $(PROTOC) is needed (Debian: protobuf-compiler); found: $$(protoc --version 2>&1 || true)" >&2
		exit 1
	fi
	mkdir -p $(GENERATE_INTO)/api $(GENERATE_INTO)/$(TS_TYPES)
	protoc -I api --plugin=$(BIN)/protoc-gen-go --plugin=$(BIN)/protoc-gen-go-grpc \
		--go_out=$(GENERATE_INTO)/api --go_opt=paths=source_relative \
		--go-grpc_out=$(GENERATE_INTO)/api --go-grpc_opt=paths=source_relative $(PROTOS)
	protoc -I api --plugin=web/node_modules/.bin/protoc-gen-ts_proto \
		--ts_proto_out=$(GENERATE_INTO)/$(TS_TYPES) --ts_proto_opt=$(TS_OPTIONS) limpet/v1/admin.proto
	go run ./internal/libraryproto $(GENERATE_INTO)

.PHONY: check-generated
check-generated: ## check that the committed generated code is up to date
	@rm -rf $(CACHE)/generated
	$(MAKE) --no-print-directory generate GENERATE_INTO=$(CACHE)/generated
	status=0
	for f in $$(cd $(CACHE)/generated && find . -type f); do
		diff -u "$$f" "$(CACHE)/generated/$$f" || status=1
	done
	for f in $$(find api -name '*.pb.go') $$(find $(TS_TYPES) -type f); do
		[ -e "$(CACHE)/generated/$$f" ] || { echo "$$f: no contract makes it"; status=1; }
	done
	exit $$status

.PHONY: tools
tools: $(TOOLS)/golangci-lint@$(GOLANGCI_LINT) $(TOOLS)/protoc-gen-go@$(PROTOC_GEN_GO) $(TOOLS)/protoc-gen-go-grpc@$(PROTOC_GEN_GO_GRPC) ## install linters and generators into .tools

# The name of the stamp file contains the version, so a new version is installed again.
define install
	@echo "installing $(@F)"
	rm -f $(TOOLS)/$(firstword $(subst @, ,$(@F)))@*
	mkdir -p $(BIN)
	$(LESS_GC) GOBIN=$(BIN) GOFLAGS=-trimpath go install -ldflags "-s -w" $(1)@$(lastword $(subst @, ,$(@F)))
	touch $@
endef

$(TOOLS)/golangci-lint@%:
	$(call install,github.com/golangci/golangci-lint/v2/cmd/golangci-lint)

$(TOOLS)/gotestsum@%:
	$(call install,gotest.tools/gotestsum)

$(TOOLS)/protoc-gen-go@%:
	$(call install,google.golang.org/protobuf/cmd/protoc-gen-go)

$(TOOLS)/protoc-gen-go-grpc@%:
	$(call install,google.golang.org/grpc/cmd/protoc-gen-go-grpc)

$(TOOLS)/nfpm@%:
	$(call install,github.com/goreleaser/nfpm/v2/cmd/nfpm)

$(TOOLS)/nats-server@%:
	$(call install,github.com/nats-io/nats-server/v2)

# Only the package for this platform is installed. The package that selects it depends on a library for telemetry.
$(TOOLS)/restate-server@%:
	@echo "installing $(@F)"
	$(MAKE) --no-print-directory deps DEBIAN="node=nodejs npm=npm"
	package=@restatedev/restate-server-$$(node -p 'process.platform + "-" + process.arch')
	rm -rf $(TOOLS)/restate-server $(TOOLS)/restate-server@*
	mkdir -p $(BIN)
	npm install --prefix $(TOOLS)/restate-server --no-audit --no-fund --ignore-scripts --loglevel error "$$package@$*"
	ln -sf "../restate-server/node_modules/$$package/bin/restate-server" $(BIN)
	touch $@

$(TOOLS)/kubernetes@%:
	@echo "installing $(@F)"
	command -v micromamba >/dev/null || { echo "micromamba is missing: it installs Kubernetes, Helm and etcd from conda-forge" >&2 && exit 1; }
	rm -rf $(TOOLS)/kubernetes $(TOOLS)/kubernetes@*
	micromamba create --quiet --yes --prefix $(TOOLS)/kubernetes --override-channels --channel conda-forge \
		kubernetes-server=$(KUBERNETES) kubernetes-client=$(KUBERNETES) kubernetes-helm=$(HELM) etcd=$(ETCD)
	touch $@

# uv installs the other Python packages. Unlike pip, it keeps them unpacked in a cache that all checkouts share.
.PHONY: uv
uv: $(TOOLS)/uv@$(UV)

$(TOOLS)/uv@$(UV):
	@echo "installing $(@F)"
	$(MAKE) --no-print-directory deps DEBIAN="python3=python3-venv"
	rm -rf $(TOOLS)/uv $(TOOLS)/uv@*
	python3 -m venv $(TOOLS)/uv
	$(TOOLS)/uv/bin/pip install --quiet --disable-pip-version-check uv==$(UV)
	touch $@

# Each Python tool gets its own virtual environment.
define install-python
	@echo "installing $(@F)"
	rm -rf $(TOOLS)/$(1) $(TOOLS)/$(1)@*
	python3 -m venv --without-pip $(TOOLS)/$(1)
	$(TOOLS)/uv/bin/uv pip install --quiet --python $(TOOLS)/$(1) $(1)==$*
	touch $@
endef

$(TOOLS)/hatchling@%: | uv
	$(call install-python,hatchling)

$(TOOLS)/twine@%: | uv
	$(call install-python,twine)

$(TOOLS)/ruff@%: | uv
	$(call install-python,ruff)

$(TOOLS)/mypy@%: | uv
	$(call install-python,mypy)

.PHONY: deps
deps: ## install the Debian packages that tests and generators need (root), or list them
	@missing=()
	for pair in $(DEBIAN); do
		command -v "$${pair%%=*}" >/dev/null || missing+=("$${pair#*=}")
	done
	python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)
	# protoc needs the standard messages, which are in a package that Debian only recommends.
	[[ "$(DEBIAN)" != *protoc=* ]] || [ -e /usr/include/google/protobuf/timestamp.proto ] || missing+=(libprotobuf-dev)
	if [ "$${#missing[@]}" -eq 0 ]; then exit 0; fi
	if [ "$$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
		echo "missing, and to be installed by hand (Debian names): $${missing[*]}" >&2
		exit 0
	fi
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$${missing[@]}" >/dev/null

.PHONY: clean
clean: ## delete what was built, except for the tools
	rm -rf bin .cache
