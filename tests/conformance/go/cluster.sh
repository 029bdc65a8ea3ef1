# shellcheck shell=bash
# Functions that start a cluster of three nodes and two workers, and kill a random node every ten seconds.
#
# run-go.sh and run-ruby.sh source this file. They must set these variables before: sdk and mode (columns of
# the output), root (of the repository), work (directory for logs and data), part (durable or empty) and
# more_promises (promises that only this SDK has). end_all stops all processes that were started here.

binary=$(realpath -m "${LIMPET_BIN:-$root/bin/limpet}")
data=$work/data
durable_driver=$root/tests/conformance/durable/driver.py
started=()
storm_seconds=30

promises=(snippet soft-same-worker hard-same-worker parallel-tasks-on-same-worker
	child-on-parents-worker child-refused-without-strategy child-refused-not-registered
	retries-stay-on-worker worker-id-equal-in-all-tasks "${more_promises[@]}")

say() { printf '%s\n' "$*" >&2; }

# no_rows REASON: prints a row with the result n/a for each promise.
no_rows() {
	local promise
	if [ "$part" = durable ]; then
		"$durable_driver" "$sdk" "$mode" --skip "$1"
		return
	fi
	for promise in "${promises[@]}"; do
		printf 'ROW\t%s\t%s\t%s\tn/a\t%s\n' "$sdk" "$mode" "$promise" "$1"
	done
}

# node_pid N: prints the process ID of a node, if it is running.
node_pid() {
	local pid
	pid=$(cat "$data/node-$1.pid" 2>/dev/null) || return 1
	grep -q limpet "/proc/$pid/cmdline" 2>/dev/null && echo "$pid"
}

end_all() {
	local pid signal node
	for signal in TERM KILL; do
		for pid in "${started[@]}" $(for node in 1 2 3; do node_pid "$node"; done); do
			kill -s "$signal" "$pid" 2>/dev/null || true
		done
		for _ in $(seq 50); do
			any_alive || return 0
			sleep 0.1
		done
	done
}

any_alive() {
	local pid node
	for pid in "${started[@]}" $(for node in 1 2 3; do node_pid "$node"; done); do
		kill -0 "$pid" 2>/dev/null && return 0
	done
	return 1
}

# Prints the first of 30 consecutive free ports, below the range of ports that the kernel assigns.
free_base_port() {
	local base port taken
	for _ in $(seq 50); do
		base=$((20000 + 30 * (RANDOM % 400))) taken=
		for port in $(seq "$base" $((base + 29))); do
			if (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
				taken=yes
				break
			fi
		done
		[ -z "$taken" ] && echo "$base" && return 0
	done
	say "no 30 free ports in a row between 20000 and 32000"
	return 1
}

# Starts three nodes, exports the environment for their clients, and waits for a leader.
start_cluster() {
	if [ ! -x "$binary" ]; then
		say "no $binary: build it first (make build), or name one in LIMPET_BIN"
		return 1
	fi
	base=$(free_base_port) || return 1
	rm -rf "$data"
	"$binary" dev --nodes 3 --data-dir "$data" --base-port "$base" ${LIMPET_DEV_TLS:+"--tls=$LIMPET_DEV_TLS"} >"$work/dev.log" 2>&1 &
	started+=("$!")
	for _ in $(seq 300); do
		if [ -e "$data/env" ]; then
			set -a
			# shellcheck source=/dev/null
			. "$data/env"
			set +a
			# The HTTP clients of the SDKs have no setting for a certificate authority.
			[ -z "${HATCHET_CLIENT_TLS_ROOT_CA_FILE:-}" ] || export SSL_CERT_FILE=$HATCHET_CLIENT_TLS_ROOT_CA_FILE
			ask cluster status | grep -Eq '"leader": *"node-' && return 0
		fi
		sleep 0.1
	done
	say "the cluster has no leader after 30 s; the end of $work/dev.log:"
	tail -n 20 "$work/dev.log" >&2
	return 1
}

# ask COMMAND...: runs a limpet command with JSON output, at the first node that answers.
ask() {
	local n
	for n in 0 1 2; do
		LIMPET_TOKEN=$HATCHET_CLIENT_TOKEN "$binary" "$@" -o json --addr "127.0.0.1:$((base + 10 * n))" 2>/dev/null && return 0
	done
	return 0
}

# nodes_from N: prints the addresses of all nodes, beginning with node N. SDKs stay connected to the first node that
# works, so this distributes the processes over the nodes.
nodes_from() {
	local n list=()
	for n in 0 1 2; do
		list+=("127.0.0.1:$((base + 10 * (($1 - 1 + n) % 3)))")
	done
	(IFS=, && echo "ipv4:${list[*]}")
}

# start_workers COMMAND...: starts two worker processes, which connect to nodes 1 and 2. The last argument of the
# command is the worker's name. The driver connects to node 3.
start_workers() {
	local n workers
	for n in 1 2; do
		HATCHET_CLIENT_HOST_PORT=$(nodes_from "$n") "$@" "$sdk-$n" >"$work/$sdk-$n.log" 2>&1 &
		started+=("$!")
	done
	HATCHET_CLIENT_HOST_PORT=$(nodes_from 3)
	for _ in $(seq 300); do
		workers=$(ask worker list)
		[[ $workers == *"\"$sdk-1\""* && $workers == *"\"$sdk-2\""* ]] && return 0
		sleep 0.1
	done
	say "the workers did not register within 30 s; the end of $work/$sdk-1.log:"
	tail -n 5 "$work/$sdk-1.log" | cut -c 1-400 >&2
	return 1
}

# Kills a random node and restarts it a second later, three times with ten seconds in between. Runs in parallel with the
# driver.
kill_nodes() {
	local node pid
	for _ in 1 2 3; do
		sleep 2
		node=$((RANDOM % 3 + 1))
		if pid=$(node_pid "$node"); then
			kill -s KILL "$pid"
			say "$(date +%T) killed node-$node"
			sleep 1
			"$binary" dev start-node "$node" --data-dir "$data" >>"$work/start-node-$node.log" 2>&1 &
		fi
		sleep 7
	done
}

# watch_nodes: starts kill_nodes in the mode "kills".
watch_nodes() {
	[ "$mode" = kills ] || return 0
	kill_nodes &
	started+=("$!")
}
