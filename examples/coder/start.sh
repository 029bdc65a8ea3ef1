#!/usr/bin/env bash
# Runs the backend and the worker, and starts the worker again after kill -9. `make coder` runs this script in
# `limpet dev`, which gives it a process group of its own, and ends the whole group.
cd "$(dirname "${BASH_SOURCE[0]}")" || exit
trap 'wait; exit 0' TERM
trap 'trap "" TERM; kill 0; wait; exit 1' USR1 # The backend has failed.

if ! python -c 'import coder'; then
	echo "The worker can't start. If CODER_MODEL, its API key or CODER_IDLE is wrong, press Ctrl-C, and start again."
	exit 1
fi

{ python backend.py || kill -USR1 $$; } &
while true; do
	python coder.py &
	echo "The worker is starting. To see the project survive a crash, run this during an answer: kill -9 $!"
	wait $! 2>/dev/null
	status=$?
	[ $status -eq 137 ] || exit $status # 137 is the status after SIGKILL
	echo "The worker was killed."
	sleep 2
done
