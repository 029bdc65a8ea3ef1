#!/usr/bin/env bash
# Runs a trial of ports, after it has installed the trial's programs into .cache/ports or .cache/frameworks.
#
#	scripts/port-trial.sh programs|load|frameworks [ARGUMENT ...]  the arguments go to pytest
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

home=$PWD/.cache/ports pins=tests/libraries/ports
if [ "$1" = frameworks ]; then
	home=$PWD/.cache/frameworks pins=$pins/frameworks PATH=$PWD/.tools/node-22/bin:$PATH
fi
requirements=("$pins/requirements.txt" tests/hatchet/python/requirements{,-2}.txt)
stamp=$(cat "${requirements[@]}" "$pins"/package*.json | sha256sum)

if [ "$stamp" != "$(cat "$home/.limpet-stamp" 2>/dev/null)" ]; then
	echo "programs in $home"
	rm -rf "$home"
	python3 -m venv --without-pip "$home/venv"
	.tools/uv/bin/uv pip install --quiet --compile-bytecode --python "$home/venv" "${requirements[@]/#/--requirement=}"
	cp "$pins"/package*.json "$home"
	npm ci --prefix "$home" --ignore-scripts --no-audit --no-fund --loglevel error
	echo "$stamp" >"$home/.limpet-stamp"
fi

ulimit -Sn "$(ulimit -Hn)" # Each WebSocket needs a file descriptor in several processes.
export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet} PYTHONPATH=$PWD/sdk/python
export PATH=$home/venv/bin:$home/node_modules/.bin:$PATH:/usr/sbin
exec python -m pytest -v -p no:cacheprovider --basetemp "$home/$1" "tests/libraries/ports/$1_trial.py" "${@:2}"
