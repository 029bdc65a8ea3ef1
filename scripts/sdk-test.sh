#!/usr/bin/env bash
# Tests clusters of three nodes on this machine with the published SDKs: the example programs, and tests with many
# runs while nodes and workers are killed. Usage: scripts/sdk-test.sh [PART ...]. A part selects the steps whose name
# contains it, for example typescript or leader-kill. With --set-up, the script only installs the SDKs and builds the
# programs.
#
# You need Go, Node 20, npm and Python 3.11 with venv (Debian: nodejs npm python3-venv). LIMPET_BIN is the program to
# test; by default, the script builds it. LIMPET_DEV_TLS=tls uses TLS for all tests, and mtls also client certificates.
# The examples are always tested without TLS, with tls and with mtls. The numbers of passed, failed and skipped tests are
# written to .cache/sdk-counts, and logs to .cache/sdk.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

root=$PWD
cache=$PWD/.cache
logs=$cache/sdk
binary=${LIMPET_BIN:-$PWD/bin/limpet}
python=$cache/venv/bin/python
storm_ts=$PWD/tests/sdk/typescript
storm_py=$PWD/tests/sdk/python
example_ts=$PWD/examples/typescript
example_py=$PWD/examples/python
example_go=$PWD/examples/go
programs_go=$cache/examples-go

storms_ts=(calm burst leader-kill follower-kill restart-all)
storms_py=(calm leader-kill follower-kill)
quiet=(children hard-timeout) # these need little processor time, so they run at the same time
step_seconds=300

parts=("$@")
passed=0 failed=0 skipped=0
table=()
started=()   # process IDs of background processes
launched=()  # "PID NAME" of running tests
data=        # data directory of the cluster for the examples
example_addr=

say() { printf '%s\n' "$*"; }

wanted() {
	local part
	[ "${#parts[@]}" -eq 0 ] && return 0
	for part in "${parts[@]}"; do
		[[ $1 == *"$part"* ]] && return 0
	done
	return 1
}

# Stops all processes that this script has started: first with SIGTERM, and after five seconds with SIGKILL.
end_all() {
	local pid signal
	for signal in TERM KILL; do
		for pid in "${started[@]}" $(node_pids); do
			kill -s "$signal" "$pid" 2>/dev/null || true
		done
		for _ in $(seq 50); do
			any_alive || break 2
			sleep 0.1
		done
	done
	started=()
	data=
}

any_alive() {
	local pid
	for pid in "${started[@]}" $(node_pids); do
		kill -0 "$pid" 2>/dev/null && return 0
	done
	return 1
}

# Prints the process IDs of the running nodes of the cluster for the examples. It ignores files of nodes that have exited.
node_pids() {
	local file pid
	[ -n "$data" ] || return 0
	for file in "$data"/node-*.pid; do
		pid=$(cat "$file" 2>/dev/null) || continue
		grep -q limpet "/proc/$pid/cmdline" 2>/dev/null && echo "$pid"
	done
	return 0
}

trap end_all EXIT
trap 'exit 130' INT TERM HUP

# record NAME STATUS LOG: counts a finished test, and prints its result and its faults.
record() {
	local line
	line=$(grep -E '^(kept  |BROKEN|SPREAD) ' "$3" | tail -n 1 | cut -c 1-250 || true)
	if [ "$2" -eq 0 ]; then
		passed=$((passed + 1))
		table+=("pass  $1  $line")
		say "--- $1: pass"
	else
		failed=$((failed + 1))
		table+=("FAIL  $1  ${line:-status $2}")
		say "--- $1: FAIL (status $2, log $3)"
	fi
	if [ -n "$line" ]; then
		grep -E '^(kept  |BROKEN|SPREAD|        )' "$3" | cut -c 1-1200
	else
		tail -n 12 "$3" | cut -c 1-300
	fi
}

# launch NAME COMMAND...: starts a test in the background. Its output goes to a log file.
launch() {
	local name=$1
	wanted "$name" || return 0
	timeout -k 10 "$step_seconds" "${@:2}" >"$logs/${name//\//-}.log" 2>&1 &
	started+=("$!")
	launched+=("$! $name")
}

# collect: waits for the tests that launch has started, and records their results.
collect() {
	local pid name status
	for name in "${launched[@]}"; do
		pid=${name%% *} name=${name#* } status=0
		wait "$pid" || status=$?
		record "$name" "$status" "$logs/${name//\//-}.log"
	done
	launched=()
}

step() {
	launch "$@"
	collect
}

# fresh STAMP FILE...: succeeds if the files have not changed since the stamp was written.
fresh() {
	[ -e "$1" ] && [ "$(cat "${@:2}" | sha256sum)" = "$(cat "$1")" ]
}

set_up_node() {
	local dir=$1 stamp=$1/node_modules/.limpet-stamp
	fresh "$stamp" "$dir/package.json" "$dir/package-lock.json" && return 0
	say "npm ci in ${dir#"$PWD"/}"
	(cd "$dir" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
	cat "$dir/package.json" "$dir/package-lock.json" | sha256sum >"$stamp"
}

set_up_python() {
	local stamp=$cache/venv/.limpet-stamp
	fresh "$stamp" "$storm_py/requirements.txt" "$example_py/requirements.txt" && return 0
	if ! python3 -c 'import ensurepip, venv' 2>/dev/null && [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; then
		apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends python3-venv
	fi
	say "python environment in .cache/venv"
	rm -rf "$cache/venv"
	python3 -m venv "$cache/venv"
	"$python" -m pip install -q --disable-pip-version-check -r "$storm_py/requirements.txt" -r "$example_py/requirements.txt"
	cat "$storm_py/requirements.txt" "$example_py/requirements.txt" | sha256sum >"$stamp"
}

# start_example_cluster FLAG...: starts the cluster for the examples, and exports the environment variables for its clients.
start_example_cluster() {
	local base
	data=$logs/examples/data
	rm -rf "$logs/examples"
	mkdir -p "$logs/examples"
	base=$(free_base_port)
	example_addr=127.0.0.1:$base
	"$binary" dev --nodes 3 --data-dir "$data" --base-port "$base" "$@" >"$logs/examples/dev.log" 2>&1 &
	started+=("$!")
	for _ in $(seq 300); do
		if [ -e "$data/env" ]; then
			set -a
			# shellcheck source=/dev/null
			. "$data/env"
			set +a
			LIMPET_TOKEN=$HATCHET_CLIENT_TOKEN "$binary" cluster status -o json --addr "$example_addr" 2>/dev/null |
				grep -Eq '"leader": *"node-' && return 0
		fi
		sleep 0.1
	done
	say "the example cluster has no leader after 30 s:"
	tail -n 20 "$logs/examples/dev.log"
	return 1
}

# Prints the first of 30 free ports. They are below 32768, because the kernel uses higher ports for outgoing connections.
free_base_port() {
	python3 - <<-'PY'
		import random, socket
		while True:
		    base = 20_000 + 30 * random.randrange(400)
		    try:
		        for port in range(base, base + 30):
		            with socket.socket() as probe:
		                probe.bind(("127.0.0.1", port))
		    except OSError:
		        continue
		    print(base)
		    break
	PY
}

# example_workers NAME WORKER COMMAND...: starts two workers of an example, and waits until they have registered. They stop
# when the shell exits. This function and the next ones run in a separate shell with a time limit.
example_workers() {
	local name=$1 work=$2
	shift 2
	"$@" "$work" "$name-1" & one=$!
	"$@" "$work" "$name-2" & two=$!
	trap 'kill "$one" "$two" 2>/dev/null; wait' EXIT
	for _ in $(seq 200); do
		workers=$(LIMPET_TOKEN=$HATCHET_CLIENT_TOKEN "$binary" worker list -o json --addr "$example_addr")
		[[ $workers == *"\"$name-1\""* && $workers == *"\"$name-2\""* ]] && break
		sleep 0.1
	done
}

# example NAME WORKER RUNNER COMMAND...: starts two workers and the runner of an example. The runner fails if the tasks of a
# run used different workers.
example() {
	example_workers "$1" "$2" "${@:4}"
	"${@:4}" "$3"
}

# example_with_kill is like example, but starts the runner again after a node was killed.
example_with_kill() {
	example "$@"
	touch "$meet/$1"
	until [ -e "$meet/killed" ]; do sleep 0.1; done
	"${@:4}" "$3"
}

# go_program NAME ARGUMENT...: executes a program of the Go example. SSL_CERT_FILE is necessary, because the Go SDK has no
# setting for the certificate authority of its HTTP client.
go_program() {
	[ -z "${HATCHET_CLIENT_TLS_ROOT_CA_FILE:-}" ] || export SSL_CERT_FILE=$HATCHET_CLIENT_TLS_ROOT_CA_FILE
	exec "$programs_go/$1" "${@:2}"
}

run_examples() {
	wanted examples/typescript || wanted examples/python || wanted examples/go || wanted examples/batches || return 0
	if ! start_example_cluster; then
		failed=$((failed + 1))
		table+=("FAIL  examples  no cluster")
		end_all
		return 0
	fi
	export -f example example_workers go_program
	export binary python example_addr programs_go
	cd "$example_ts"
	step examples/typescript bash -c 'example "$@"' example typescript src/worker.ts src/run.ts node --import tsx
	cd "$example_py"
	step examples/python bash -c 'example "$@"' example python worker.py run.py "$python"
	step examples/go bash -c 'example "$@"' example go worker run bash -c 'go_program "$@"' go
	step examples/batches "$python" "$storm_py/batches.py"
	end_all
}

# Tests the examples with TLS, and then also with client certificates. The Go example gets its own cluster, because one of its
# workflows has the same name as a workflow of the TypeScript example.
run_tls() {
	local kind
	for kind in tls mtls; do
		if wanted "$kind/typescript" || wanted "$kind/python"; then run_secured "$kind" typescript python; fi
		if wanted "$kind/go"; then run_secured "$kind" go; fi
	done
	unset "${!HATCHET_CLIENT_@}" NODE_EXTRA_CA_CERTS
}

# run_secured KIND EXAMPLE...: tests examples with TLS. KIND is tls or mtls. With mtls, it also kills the node that the SDKs are
# connected to.
run_secured() {
	local kind=$1 name way=example meet=$logs/examples/meet
	if ! start_example_cluster "--tls=$kind"; then
		failed=$((failed + 1))
		table+=("FAIL  $kind  no cluster")
		end_all
		return 0
	fi
	mkdir "$meet"
	[ "$kind" = tls ] || way=example_with_kill
	export -f example example_workers example_with_kill go_program
	export binary python example_addr meet programs_go
	for name in "${@:2}"; do
		case $name in
		typescript) cd "$example_ts" && launch "$kind/$name" bash -c "$way \"\$@\"" example typescript src/worker.ts src/run.ts node --import tsx ;;
		python) cd "$example_py" && launch "$kind/$name" bash -c "$way \"\$@\"" example python worker.py run.py "$python" ;;
		go) launch "$kind/$name" bash -c "$way \"\$@\"" example go worker run bash -c 'go_program "$@"' go ;;
		esac
	done
	[ "$kind" = tls ] || kill_under_examples
	collect
	end_all
}

# Waits until each running example has finished its first run, and then kills a node.
kill_under_examples() {
	for _ in $(seq 300); do
		[ "$(find "$meet" -type f | wc -l)" -ge "${#launched[@]}" ] && break
		sleep 0.1
	done
	kill -s KILL "$(cat "$data/node-1.pid")"
	touch "$meet/killed"
}

set_up() {
	local pids=() pid failed=0
	mkdir -p "$logs"
	if [ -z "${LIMPET_BIN:-}" ]; then
		say "building bin/limpet"
		CGO_ENABLED=0 go build -trimpath -tags grpcnotrace -ldflags '-s -w' -o bin/limpet ./cmd/limpet & pids+=("$!")
	fi
	go build -o "$cache/liveness-harness" ./tests/liveness & pids+=("$!")
	mkdir -p "$programs_go"
	go build -C "$example_go" -o "$programs_go/" ./worker ./run & pids+=("$!")
	(set_up_node "$example_ts" && set_up_node "$storm_ts") & pids+=("$!")
	set_up_python & pids+=("$!")
	started+=("${pids[@]}")
	for pid in "${pids[@]}"; do
		wait "$pid" || failed=1
	done
	return "$failed"
}

storm_typescript() {
	cd "$storm_ts"
	"$1" "typescript/$2" node --import tsx src/main.ts "$2" --binary "$binary" --dir "$logs/typescript"
}

storm_python() {
	cd "$storm_py"
	"$1" "python/$2" "$python" storm.py "$2" --binary "$binary" --dir "$logs/python"
}

# liveness SCENARIO TIMES: kills, restarts and drains workers and nodes. `make liveness` does this more often, and also
# checks how long the cluster needs to recover.
liveness() {
	cd "$root" # the previous suite has changed the directory
	step "liveness/$1" "$cache/liveness-harness" --bin "$binary" --dir "$logs/liveness" --only "$1" --times "$2" --workers 50 --no-aims
}

# Each lane is a list of suites that run one after the other. The two lanes run at the same time, because most steps wait for
# timeouts and restarting nodes. More lanes would need more than two cores.
lanes=("examples python" "typescript liveness")

suite_examples() {
	launch check/examples npm --prefix "$example_ts" run --silent check
	launch check/typescript npm --prefix "$storm_ts" run --silent check
	launch check/python "$python" "$storm_py/test_check.py"
	collect
	run_examples
	run_tls
}

suite_typescript() {
	local mode
	for mode in "${storms_ts[@]}"; do storm_typescript step "$mode"; done
	for mode in "${quiet[@]}"; do storm_typescript launch "$mode"; done
	collect
}

suite_python() {
	local mode
	for mode in "${storms_py[@]}"; do storm_python step "$mode"; done
	for mode in "${quiet[@]}"; do storm_python launch "$mode"; done
	collect
}

suite_liveness() {
	local mode
	for mode in kill identity rolling mixed; do liveness "$mode" 2; done
	for mode in worker-and-leader elections outage strangers; do liveness "$mode" 1; done
}

# run_lane SUITE...: runs suites one after the other, and saves the counts and the table of each. It is called in a subshell, which has its own variables.
run_lane() {
	local suite
	started=()
	trap end_all EXIT
	trap 'exit 130' INT TERM HUP
	for suite in "$@"; do
		passed=0 failed=0 skipped=0 table=()
		"suite_$suite"
		printf '%s\n' "$passed $failed $skipped" "${table[@]}" >"$logs/$suite.result"
	done
}

# Runs up to three failed tests once more. They use real time, and can fail because other tests keep the machine busy. The output
# still shows their first failure.
try_again() {
	local names
	mapfile -t names < <(awk '$1 == "FAIL" { print $2 }' "$logs"/*.result)
	[ "${#names[@]}" -eq "$failed" ] && [ "$failed" -le 3 ] || return 0
	say "second try of ${names[*]}"
	if LIMPET_BIN=$binary "$root/scripts/sdk-test.sh" "${names[@]}"; then passed=$((passed + failed)) failed=0; fi
}

main() {
	local lane suite pid counts
	rm -f "$cache/sdk-counts" "$logs"/*.result
	set_up || { say "the set-up failed"; exit 1; }

	started=()
	for lane in "${lanes[@]}"; do
		# shellcheck disable=SC2086 # a list of suites
		(run_lane $lane) & started+=("$!")
	done
	for pid in "${started[@]}"; do wait "$pid" || true; done

	say
	# shellcheck disable=SC2068 # lists of suites
	for suite in ${lanes[@]}; do
		if [ ! -s "$logs/$suite.result" ]; then
			say "FAIL  the $suite suite ended before its last step"
			failed=$((failed + 1))
			continue
		fi
		read -r -a counts <"$logs/$suite.result"
		passed=$((passed + counts[0])) failed=$((failed + counts[1])) skipped=$((skipped + counts[2]))
		sed -e 1d -e '/^$/d' "$logs/$suite.result"
	done
	[ "$failed" -eq 0 ] || [ "${#parts[@]}" -gt 0 ] || try_again
	say "SDK suites: $passed passed, $failed failed, $skipped skipped"
	echo "$passed $failed $skipped" >"$cache/sdk-counts"
	[ "$failed" -eq 0 ]
}

if [ "${1:-}" = --set-up ]; then
	set_up
	exit
fi
main
