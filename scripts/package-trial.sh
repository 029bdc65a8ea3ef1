#!/usr/bin/env bash
# Builds the packages for this machine with the real program. Then it installs each of them, and a git URL of the last
# commit, outside the checkout, and runs a sticky workflow with two workers on a cluster of the installed program.
# It needs root. The Debian and RPM packages are installed into overlays, so that the machine stays unchanged.
#
# The arguments select trials: archive, deb, rpm, image, wheel, npm, pip-git, npm-git. DIST=DIR uses built packages.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
checkout=$PWD

# Installs a package in the current directory, and sets the arrays limpet, worker and client to commands.
install_package() {
	python=$checkout/.cache/venv/bin/python
	case $1 in
	archive)
		tar -xzf "$DIST"/limpet-*-linux-*.tar.gz
		limpet=("$PWD"/limpet-*/limpet)
		;;
	deb | rpm)
		for dir in etc usr var; do
			mkdir -p overlay/$dir/{upper,work}
			mount -t overlay none -o "lowerdir=/$dir,upperdir=overlay/$dir/upper,workdir=overlay/$dir/work" /$dir
		done
		if [ "$1" = deb ]; then
			lintian --allow-root --fail-on error,warning "$DIST"/*.deb
			dpkg --install "$DIST"/*.deb
		else
			rpm --install --nodeps --force-debian --dbpath "$PWD/rpm" "$DIST"/*.rpm
		fi
		limpet=(/usr/bin/limpet)
		(umask 077 && "${limpet[@]}" keygen >/etc/limpet/cluster.key && "${limpet[@]}" tls init node-1=127.0.0.1)
		cp tls/ca.crt /etc/limpet
		chown root:limpet /etc/limpet/*.key && chmod 640 /etc/limpet/*.key && chmod 644 /etc/limpet/*.crt
		runuser -u limpet -- test -r /etc/limpet/cluster.key
		runuser -u limpet-worker -- test -r /etc/limpet/ca.crt -a ! -r /etc/limpet/cluster.key
		;;
	image)
		umoci unpack --image "$DIST/image:$(umoci list --layout "$DIST/image")" bundle
		limpet=("$PWD/bundle/rootfs/usr/local/bin/limpet")
		;;
	wheel | pip-git)
		python3 -m venv venv
		if [ "$1" = wheel ]; then source=("$DIST"/python/*.whl); else source=("git+file://$checkout"); fi
		venv/bin/pip install --quiet "${source[@]}"
		test -s venv/lib/*/site-packages/limpet/THIRD-PARTY-NOTICES
		python=$PWD/venv/bin/python limpet=("$PWD/venv/bin/limpet")
		;;
	npm | npm-git)
		echo '{"type": "module"}' >package.json
		if [ "$1" = npm ]; then source=("$DIST"/npm/*.tgz); else source=("git+file://$checkout"); fi
		npm install --no-audit --no-fund "${source[@]}" @hatchet-dev/typescript-sdk@1.33.2 tsx@4.23.15
		find node_modules/*limpet* -name THIRD-PARTY-NOTICES | grep .
		cp "$checkout/examples/typescript/src/browser.ts" .
		limpet=(npx limpet) program=(node --import tsx browser.ts)
		return
		;;
	*)
		echo "trial \"$1\": must be archive, deb, rpm, image, wheel, npm, pip-git or npm-git" >&2
		return 2
		;;
	esac
	cp "$checkout/examples/python/browser.py" .
	program=("$python" browser.py)
}

await() { # COMMAND...: repeats a command for up to a minute, until it succeeds
	for _ in $(seq 120); do "$@" && return || sleep 0.5; done
	return 1
}

has_two_workers() { [ "$("${limpet[@]}" worker list --lease live --no-headers | wc -l)" = 2 ]; }

# Each trial has its own mounts, network and processes, which end with it.
if [ "${1:-}" = --inside ]; then
	cd "$2"
	install_package "$3"
	unshare --net --pid --fork --kill-child --mount-proc bash -euc "$(declare -p limpet program && declare -f await has_two_workers)"'
		ip link set lo up
		"${limpet[@]}" dev &
		await test -s .limpet-dev/env
		set -a; . ./.limpet-dev/env; set +a
		"${program[@]}" worker one &
		"${program[@]}" worker two &
		await has_two_workers
		timeout 60 "${program[@]}" | grep -x "/login /orders /orders/17 /logout"'
	exit
fi

[ $# -gt 0 ] || set -- archive deb rpm image wheel npm pip-git npm-git
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/install-sdks.sh
if [ -z "${DIST:-}" ]; then
	export DIST=$work/dist
	PLATFORMS=linux/$(go env GOARCH) scripts/packages
fi
status=0
for trial in "$@"; do
	mkdir "$work/$trial"
	if unshare --mount "$checkout/scripts/package-trial.sh" --inside "$work/$trial" "$trial" >"$work/$trial.log" 2>&1; then
		echo "$trial: all runs of the key have used one worker"
	else
		tail -n 30 "$work/$trial.log"
		echo "$trial: FAILED"
		status=1
	fi
done
exit $status
