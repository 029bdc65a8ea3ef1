# shellcheck shell=bash
# Sets the environment of the driver. scripts/sdk-test.sh and scripts/conformance.sh source this file in the root of the
# repository, and then start the driver with $python.

case ${LIMPET_DEV_TLS:-} in
"" | tls | mtls) ;;
*)
	echo "LIMPET_DEV_TLS is $LIMPET_DEV_TLS: must be tls or mtls, or empty for plain text" >&2
	exit 2
	;;
esac

# shellcheck disable=SC2034 # the scripts use it
python=$PWD/.cache/venv/bin/python
LIMPET_BIN=$(realpath -m "${LIMPET_BIN:-bin/limpet}")
export LIMPET_BIN PYTHONPATH=$PWD/tests/hatchet/python:$PWD/tests/hatchet/driver:$PWD/tests/hatchet/conformance:$PWD/sdk/python
