#!/usr/bin/env bash
# Builds the packages for this machine with the real program. Then it installs each of them, and a git URL of the last
# commit, outside the checkout. On a cluster of the installed program, it runs the examples' stored class, whose worker
# it kills, and their sticky workflows with two workers. Packages without a library use the checkout's Python library.
# The wheel and the npm package get the newest versions of other packages, without pins, as a user does. With them, it also
# runs a class and a workflow in one worker, and workers of the bare SDK, while each node in turn is dead.
# It needs root. The Debian and RPM packages are installed into overlays, so that the machine stays unchanged.
#
# The arguments select trials: archive, deb, rpm, image, wheel, npm, pip-git, npm-git. DIST=DIR uses built packages.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
checkout=$PWD
PATH=$checkout/.tools/node-22/bin:$PATH # for an older Node.js, npm would choose older packages

# Installs a package and the examples in the current directory. It sets the arrays limpet and run to commands; run
# starts an example. It also sets the examples' extension, the files class_worker and both, and the library's path.
install_package() {
	run=(env "PYTHONPATH=$checkout/sdk/python" "$checkout/.cache/venv/bin/python")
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
		venv/bin/pip install --quiet pydantic-ai-slim
		venv/bin/python -c 'import limpet.pydantic_ai'
		venv/bin/pip freeze | grep -E '^(hatchet-sdk|pydantic-ai-slim)=' | xargs echo with >&3
		test -s venv/lib/*/site-packages/limpet/THIRD-PARTY-NOTICES
		run=("$PWD/venv/bin/python") limpet=("$PWD/venv/bin/limpet")
		;;
	npm | npm-git)
		echo '{"type": "module"}' >package.json
		if [ "$1" = npm ]; then source=("$DIST"/npm/*.tgz); else source=("git+file://$checkout"); fi
		npm install --no-audit --no-fund "${source[@]}" @hatchet-dev/typescript-sdk ai tsx
		node --input-type module --eval 'import "limpet/ai"'
		npm ls --depth 0 | grep -oE '(@hatchet-dev/typescript-sdk| ai)@.*' | xargs echo with >&3
		find node_modules/*limpet* -name THIRD-PARTY-NOTICES | grep .
		cp "$checkout"/examples/typescript/src/{workflows,worker,run}.ts "$checkout"/sdk/typescript/examples/{chat,worker}.mts .
		cp "$checkout"/tests/packages/programs/both.mts .
		limpet=(npx limpet) run=(node --import tsx) extension=ts class_worker=worker.mts both=both.mts
		library=$(node --print 'require.resolve("limpet")')
		return
		;;
	*)
		echo "trial \"$1\": must be archive, deb, rpm, image, wheel, npm, pip-git or npm-git" >&2
		return 2
		;;
	esac
	cp "$checkout"/examples/python/{chat,workflows,worker,run}.py "$checkout"/tests/packages/programs/both.py .
	extension=py class_worker=chat.py both=both.py
	library=$("${run[@]}" -c 'import limpet; print(limpet.__file__)')
}

await() { # COMMAND...: repeats a command for up to a minute, until it succeeds
	for _ in $(seq 120); do "$@" && return || sleep 0.5; done
	return 1
}

has_workers() { [ "$("${limpet[@]}" worker list --lease live --no-headers | grep -cE "$2")" = "$1" ]; } # NUMBER PATTERN

say() { timeout 60 "${limpet[@]}" call chat/conv-17 say "$1"; }

# As in the quickstart, the library and the command find the cluster without variables.
try_stored_class() {
	"${run[@]}" "$class_worker" &
	await has_workers 1 chat-1
	say apple
	kill -9 $!
	"${run[@]}" "$class_worker" &
	say pear >answer
	grep apple answer
	kill $! && wait $! || true
	echo "ok: a stored class has kept its state after kill -9 of its worker" >&3
}

try_sticky_workflows() {
	set -a && . ./.limpet-dev/env && set +a
	"${run[@]}" "worker.$extension" sticky-1 &
	"${run[@]}" "worker.$extension" sticky-2 &
	await has_workers 2 'sticky-[12]'
	timeout 60 "${run[@]}" "run.$extension" | tee runs
	echo "ok: $(grep -c ^kept runs) sticky runs, SOFT and HARD, have each stayed on one of two workers" >&3
}

# app.hatchet gets the list of the nodes, and the bare SDK keeps the address from `limpet dev`.
try_dead_nodes() {
	local node with_list=(env "HATCHET_CLIENT_HOST_PORT=$(cat .limpet-dev/addr)" "${run[@]}" "$both")
	"${with_list[@]}" &
	await has_workers 1 both
	for node in 1 2 3; do
		"${limpet[@]}" lab kill "node-$node"
		timeout 90 "${with_list[@]}" run | grep apple
		timeout 90 "${run[@]}" "run.$extension"
		"${limpet[@]}" lab restart "node-$node"
	done
	echo "ok: a class and a workflow in one worker, and the bare SDK, have worked without each of the three nodes" >&3
}

# As in docs/cluster/install.md, the token has a DNS name with the addresses of all nodes. Each round has a new worker.
try_one_name() {
	local node pids=() nodes=127.0.1.1:7077,127.0.1.2:7077,127.0.1.3:7077
	unset "${!HATCHET_@}" "${!LIMPET_@}"
	mkdir named && cd named
	printf '127.0.1.%s limpet.test\n' 1 2 3 | cat /etc/hosts - >hosts
	mount --bind hosts /etc/hosts
	(umask 077 && "${program[@]}" keygen >cluster.key)
	start_node() {
		"${program[@]}" server --name "node-$1" --data-dir "$PWD/node-$1" --cluster-key-file cluster.key --bootstrap-expect 3 \
			--grpc "127.0.1.$1:7077" --http "127.0.1.$1:8888" --peer "127.0.1.$1:7078" --gossip "127.0.1.$1:7946" \
			--join 127.0.1.1:7946,127.0.1.2:7946,127.0.1.3:7946 --broadcast-address limpet.test:7077 --server-url http://limpet.test:8888 &
		pids[$1]=$!
	}
	for node in 1 2 3; do start_node "$node"; done
	await test -s node-1/admin.token
	LIMPET_TOKEN=$(cat node-1/admin.token)
	export LIMPET_TOKEN LIMPET_ADDR=$nodes HATCHET_CLIENT_TOKEN=$LIMPET_TOKEN HATCHET_CLIENT_TLS_STRATEGY=none
	for node in 1 2 3; do
		kill -9 "${pids[node]}"
		"${run[@]}" "../worker.$extension" "named-$node" &
		await has_workers 1 "named-$node"
		timeout 90 "${run[@]}" "../run.$extension"
		start_node "$node"
		await "${limpet[@]}" cluster status --addr "127.0.1.$node:7077"
	done
	echo "ok: with one DNS name for all nodes, the bare SDK has worked without each of them" >&3
}

# Each trial has its own mounts, network and processes, which end with it. The descriptor 3 is for its results.
if [ "${1:-}" = --inside ]; then
	cd "$2"
	install_package "$3"
	program=("${limpet[@]}") # without a launcher, which kill -9 would hit instead of the node
	if [ "$3" = npm ]; then program=("$(find "$PWD/node_modules" -type f -name limpet)"); fi
	echo "installed: $("${limpet[@]}" version | head -n 1 | cut -d ' ' -f 1,2) as ${limpet[*]#"$PWD"/}; library: ${library#"$PWD"/}" >&3
	unshare --net --pid --fork --kill-child --mount-proc bash -euo pipefail -c "$(trial=$3 && declare -p limpet program run extension class_worker both trial && declare -f)"'
		ip link set lo up
		"${limpet[@]}" dev --data-dir .limpet-dev &
		await test -s .limpet-dev/env
		try_stored_class
		try_sticky_workflows
		if [ "$trial" = wheel ] || [ "$trial" = npm ]; then
			try_dead_nodes
			try_one_name
		fi'
	exit
fi

[ $# -gt 0 ] || set -- archive deb rpm image wheel npm pip-git npm-git
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
kinds=("$@") # the wheel and the npm package can be built alone, and need no SDK of the checkout
if printf '%s\n' "$@" | grep -qvxE 'wheel|npm'; then
	kinds=(all)
	scripts/install-sdks.sh
fi
if [ -z "${DIST:-}" ]; then
	export DIST=$work/dist
	for kind in "${kinds[@]}"; do PLATFORMS=linux/$(go env GOARCH) scripts/packages "$kind"; done
fi
status=0
for trial in "$@"; do
	mkdir "$work/$trial"
	echo "== $trial"
	if ! unshare --mount "$checkout/scripts/package-trial.sh" --inside "$work/$trial" "$trial" 3>&1 >"$work/$trial.log" 2>&1; then
		tail -n 30 "$work/$trial.log"
		echo "$trial: FAILED"
		status=1
	fi
done
exit $status
