#!/usr/bin/env bash
# Tests the published Ruby SDK with a cluster of three nodes. Usage: run-ruby.sh [calm|kills [durable]].
# Prints rows with these columns: ROW, SDK, mode, promise, kept|broken|n/a, note.
#
# LIMPET_BIN is the program to test (default: bin/limpet). HATCHET_RUBY_LIB is the lib directory
# of an installed SDK. Without it, the script installs the gem into .cache/gems. It uses Debian's
# gRPC library, because the gem of gRPC takes very long to build. If the installation fails, the
# rows contain the reason. Logs are in .cache/conformance/ruby.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
sdk=ruby
mode=${1:-calm}
part=${2:-}
work=$root/.cache/conformance/ruby/$mode
debian=(ruby ruby-grpc ruby-concurrent ruby-marcel)
export GEM_HOME=$root/.cache/gems

more_promises=()
# shellcheck source=go/cluster.sh
. "$root/tests/conformance/go/cluster.sh"

case $mode in
calm) load=(5 0) ;;
kills) load=(3 "$storm_seconds") ;;
*) say "usage: run-ruby.sh [calm|kills]" && exit 2 ;;
esac
mkdir -p "$work"

last_line() { tail -n 1 "$1" | tr '\t' ' ' | cut -c 1-300; }

# Prints the last error of gem, without the address of the registry.
gem_error() {
	grep -v '^ *$' "$work/gem.log" | tail -n 1 | tr '\t' ' ' |
		sed -E 's/^ +//; s#\(?https?://[^ )]*\)?##g; s/[a-z0-9.-]+\.[a-z]+:[0-9]+/the gem registry/' | cut -c 1-200
}

# Installs Debian's packages of Ruby and of the libraries that the gem needs.
set_up_debian() {
	ruby -e 'require "grpc"; require "concurrent"; require "marcel"' 2>/dev/null && return 0
	if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
		echo "no Ruby with gRPC, and no root with apt-get to install ${debian[*]}"
		return 1
	fi
	{
		apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${debian[@]}"
	} >"$work/apt.log" 2>&1 && return 0
	echo "Debian's ${debian[*]} cannot be installed: $(last_line "$work/apt.log")"
	return 1
}

# Prints the lib directory of the SDK. The gem is loaded by its path and not activated, because it requires newer
# libraries than Debian has, but also works with these.
set_up_sdk() {
	local lib
	if [ -n "${HATCHET_RUBY_LIB:-}" ]; then
		lib=$HATCHET_RUBY_LIB
	else
		lib=$(compgen -G "$GEM_HOME/gems/hatchet-sdk-*/lib" | sort -V | tail -n 1 || true)
	fi
	if [ -z "$lib" ]; then
		if ! gem install hatchet-sdk --no-document --ignore-dependencies >"$work/gem.log" 2>&1; then
			echo "the gem hatchet-sdk cannot be installed: $(gem_error)"
			return 1
		fi
		lib=$(compgen -G "$GEM_HOME/gems/hatchet-sdk-*/lib" | sort -V | tail -n 1)
	fi
	if ! ruby -I"$lib" -e 'require "hatchet-sdk"; Hatchet::Client' 2>"$work/load.log"; then
		echo "the SDK in $lib does not load: $(head -n 1 "$work/load.log" | tr '\t' ' ' | cut -c 1-300)"
		return 1
	fi
	echo "$lib"
}

if ! reason=$(set_up_debian) || ! reason=$(set_up_sdk); then
	no_rows "$reason"
	# Make the same calls without the SDK. Only without killed nodes, because this client doesn't reconnect like the
	# SDK.
	[ "$mode" = calm ] && [ -z "$part" ] && [ -x "$root/.cache/venv/bin/python" ] || exit 0
	trap end_all EXIT
	trap 'exit 130' INT TERM HUP
	start_cluster
	HATCHET_CLIENT_HOST_PORT=$(nodes_from 2) timeout -k 10 120 "$root/.cache/venv/bin/python" \
		"$root/tests/conformance/ruby/wire.py" "$mode" "$reason" 2>"$work/wire.log" || {
		tail -n 5 "$work/wire.log" >&2
		exit 1
	}
	exit 0
fi
lib=$reason
if [ "$part" = durable ]; then
	exec "$durable_driver" "$sdk" "$mode" ruby -I"$lib" "$root/tests/conformance/ruby/durable_worker.rb"
fi

trap end_all EXIT
trap 'exit 130' INT TERM HUP
start_cluster
start_workers ruby -I"$lib" "$root/tests/conformance/ruby/worker.rb"
watch_nodes
status=0
timeout -k 10 240 ruby -I"$lib" "$root/tests/conformance/ruby/driver.rb" "$mode" "${load[@]}" \
	>"$work/driver.out" 2>"$work/driver.log" || status=$?
grep '^ROW' "$work/driver.out" || no_rows "the driver ended with status $status: $(last_line "$work/driver.log")"
exit "$status"
