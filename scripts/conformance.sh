#!/usr/bin/env bash
# Tests each promise that the SDKs' documentation makes about sticky assignment and durable
# tasks, with the published SDKs and a cluster of three nodes. Each test runs twice: without
# faults, and while a node is killed every ten seconds. Usage: scripts/conformance.sh [PART ...].
# A part selects the steps whose name contains it, for example python, typescript/kills or durable.
# The Python SDK 2 is called python, and the SDK 1 python-1.
# The steps with a load balancer run only if a part names it: haproxy or nginx. They don't use TLS.
#
# You need Go, Node 20, npm and Python 3.11 with venv. The tests of other SDKs are the
# executables tests/conformance/run-*.sh, which get the argument calm or kills, and then
# durable for the tests of durable tasks. LIMPET_BIN is the program to test (default:
# bin/limpet). LIMPET_DEV_TLS=tls uses TLS, and mtls also client certificates. The results are
# also written to .cache/conformance.tsv, and logs and records of the workers to .cache/conformance.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

top=$PWD
cache=$top/.cache
logs=$cache/conformance
rows=$logs/rows
sdk_ts=$top/tests/sdk/typescript
sdk_py=$top/tests/sdk/python
own_ts=$top/tests/conformance/typescript
own_py=$top/tests/conformance/python
durable=$top/tests/conformance/durable/driver.py
keys=$top/tests/conformance/keys/driver.py
python=$cache/venv/bin/python
step_seconds=360

parts=("$@")
running= # process ID of the running driver

say() { printf '%s\n' "$*"; }

wanted() {
	local part
	[ "${#parts[@]}" -eq 0 ] && return 0
	for part in "${parts[@]}"; do
		[[ $1 == *"$part"* ]] && return 0
	done
	return 1
}

end_driver() {
	[ -n "$running" ] || return 0
	kill "$running" 2>/dev/null || true
	wait "$running" 2>/dev/null || true
	running=
}

trap end_driver EXIT
trap 'exit 130' INT TERM HUP

# The TypeScript drivers use the packages that are installed in tests/sdk/typescript.
set_up() {
	local name
	scripts/install-sdks.sh "$sdk_ts"
	mkdir -p "$own_ts/node_modules"
	for name in @hatchet-dev @types tsx typescript; do
		ln -sfn "../../../sdk/typescript/node_modules/$name" "$own_ts/node_modules/$name"
	done
}

# step SDK MODE COMMAND...: runs a driver and saves its rows. If the driver fails
# without a row that says "broken", step adds such a row for the driver.
step() {
	local sdk=$1 mode=$2 status=0 out=$logs/$1-$2.out
	wanted "$sdk/$mode" || return 0
	CONFORMANCE_MODE=$mode timeout -k 15 "$step_seconds" "${@:3}" >"$out" 2>"$logs/$sdk-$mode.log" &
	running=$!
	wait "$running" || status=$?
	running=
	grep -a '^ROW	' "$out" >"$out.rows" || true
	cat "$out.rows" >>"$rows"
	if [ ! -s "$out.rows" ] || { [ "$status" -ne 0 ] && ! cut -f 5 "$out.rows" | grep -qx broken; }; then
		printf 'ROW\t%s\t%s\tdriver\tbroken\tstatus %s; %s\n' "$sdk" "$mode" "$status" "$(tail -n 1 "$logs/$sdk-$mode.log" | tr '\t' ' ' | cut -c 1-300)" >>"$rows"
	fi
	say "--- $sdk/$mode: $(cut -f 5 "$out.rows" | sort | uniq -c | tr -s ' \n' ' ')(${SECONDS} s since the start)"
}

# python_of SDK: prints the path of the interpreter that has the SDK python or python-1.
python_of() { say "$cache/venv${1#python}/bin/python"; }

main() {
	local mode script sdk
	case ${LIMPET_DEV_TLS:=} in
	"" | tls | mtls) ;;
	*)
		say "LIMPET_DEV_TLS is $LIMPET_DEV_TLS: must be tls or mtls, or empty for plain text"
		exit 2
		;;
	esac
	export LIMPET_DEV_TLS LIMPET_BIN PYTHONPATH=$sdk_py PYTHONDONTWRITEBYTECODE=1
	LIMPET_BIN=$(realpath -m "${LIMPET_BIN:-bin/limpet}")
	if [ ! -x "$LIMPET_BIN" ]; then
		say "no $LIMPET_BIN: build it first (make build), or name one in LIMPET_BIN"
		exit 1
	fi
	mkdir -p "$logs"
	: >"$rows"
	set_up
	for mode in calm kills; do
		step typescript "$mode" env -C "$own_ts" node --import tsx main.ts
		step durable-typescript "$mode" env -C "$own_ts" "$durable" typescript "$mode" node --import tsx durableworker.ts
		step keys-typescript "$mode" env -C "$sdk_ts" "$python" "$keys" typescript "$mode" node --import tsx src/keyworker.ts
		for sdk in python python-1; do
			step "$sdk" "$mode" "$(python_of "$sdk")" "$own_py/driver.py"
			step "durable-$sdk" "$mode" "$durable" "$sdk" "$mode" "$(python_of "$sdk")" "$own_py/durable_worker.py"
			step "keys-$sdk" "$mode" "$(python_of "$sdk")" "$keys" "$sdk" "$mode" "$(python_of "$sdk")" "$own_py/key_worker.py"
		done
		for script in tests/conformance/run-*.sh; do
			[ -x "$script" ] || continue
			sdk=${script##*/run-}
			step "${sdk%.sh}" "$mode" "$script" "$mode"
			step "durable-${sdk%.sh}" "$mode" "$script" "$mode" durable
		done
	done
	for mode in haproxy haproxy-http nginx; do
		[[ ${parts[*]} == *"${mode%-http}"* ]] || continue
		LIMPET_DEV_TLS='' step durable-typescript "$mode" env -C "$own_ts" "$durable" typescript "$mode" node --import tsx durableworker.ts
		for sdk in python python-1; do
			LIMPET_DEV_TLS='' step "durable-$sdk" "$mode" "$durable" "$sdk" "$mode" "$(python_of "$sdk")" "$own_py/durable_worker.py"
		done
	done
	say
	python3 tests/conformance/table.py "$rows" "$cache/conformance.tsv"
}

main
