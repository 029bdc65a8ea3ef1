#!/usr/bin/env bash
# Installs the published Ruby SDK, and prints its lib directory. If that fails, it prints the reason, and the status is 1.
#
# HATCHET_RUBY_LIB is the lib directory of an installed SDK. Without it, the script installs the gem into .cache/gems.
# It uses Debian's gRPC library, because the gem of gRPC takes very long to build. Logs are in .cache/conformance/gems.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../../.." && pwd)
work=$root/.cache/conformance/gems
debian=(ruby ruby-grpc ruby-concurrent ruby-marcel)
export GEM_HOME=$root/.cache/gems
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

set_up_debian && set_up_sdk
