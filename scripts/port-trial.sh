#!/usr/bin/env bash
# Runs a trial of ports, after it has installed Jupyter, Playwright, OpenAI's client and Vite into .cache/ports.
#
#	scripts/port-trial.sh programs|load [ARGUMENT ...]  the arguments go to pytest
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

home=$PWD/.cache/ports
requirements=(tests/libraries/ports/requirements.txt tests/hatchet/python/requirements{,-2}.txt)
stamp=$(cat "${requirements[@]}" tests/libraries/ports/package*.json | sha256sum)

if [ "$stamp" != "$(cat "$home/.limpet-stamp" 2>/dev/null)" ]; then
	echo "programs in $home"
	rm -rf "$home"
	python3 -m venv --without-pip "$home/venv"
	.tools/uv/bin/uv pip install --quiet --compile-bytecode --python "$home/venv" "${requirements[@]/#/--requirement=}"
	cp tests/libraries/ports/package*.json "$home"
	npm ci --prefix "$home" --ignore-scripts --no-audit --no-fund --loglevel error
	echo "$stamp" >"$home/.limpet-stamp"
fi

ulimit -Sn "$(ulimit -Hn)" # Each WebSocket needs a file descriptor in several processes.
export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet} PYTHONPATH=$PWD/sdk/python
export PATH=$home/venv/bin:$home/node_modules/.bin:$PATH
exec python -m pytest -v -p no:cacheprovider --basetemp "$home/$1" "tests/libraries/ports/$1_trial.py" "${@:2}"
