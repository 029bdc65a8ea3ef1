#!/usr/bin/env bash
# Installs or builds the programs and libraries that other targets need, unless they are up to date: `make deps NAME="..."`.
#
#	scripts/deps.sh [NAME | PROGRAM=PACKAGE]...
#
# Tools go into .tools. PROGRAM=PACKAGE installs a Debian package if its program is missing. Without root, the script only
# lists the missing Debian packages, and goes on unless REQUIRE_TOOLS is set.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/names.sh

tools=$PWD/.tools
has_package_lists=

install() {
	local name
	for name in "$@"; do
		case $name in
		debian) # the Debian packages for tests and generators; the default
			install_debian curl=curl gcc=gcc g++=g++ git=git protoc=protobuf-compiler node=nodejs npm=npm python3=python3-venv ruby=ruby-full ip=iproute2 \
				nginx=nginx-light haproxy=haproxy mkfs.btrfs=btrfs-progs ;;
		python) # Python with venv
			install_debian python3=python3-venv ;;
		node) # Node.js and npm
			install_debian node=nodejs npm=npm ;;
		chromium) # Chromium, unless CHROMIUM names another browser
			install_debian "${CHROMIUM:-chromium}=chromium" ;;
		limpet) # bin/limpet, like make build
			make --no-print-directory build ;;
		typescript) # the TypeScript library, in sdk/typescript/dist
			install typescript-tools
			build_typescript ;;
		libraries) # the TypeScript library and the SDKs, for the fault lab
			install typescript python ip=iproute2
			scripts/install-sdks.sh ;;
		sdks) # the published SDKs, for tests/hatchet and the examples
			install node python
			scripts/install-sdks.sh examples/typescript tests/hatchet/typescript ;;
		probes) # the workers and callers of tests/libraries/contract
			install typescript
			go build -o .cache/probe ./tests/libraries/contract/probe ;;
		agent-libraries) # Pydantic AI and the other agent libraries for Python, in .cache/venv-agents
			install_venv .cache/venv-agents tests/libraries/ai/requirements.txt ;;
		coder) # the libraries and the page of examples/coder
			install_venv .cache/venv-coder examples/coder/requirements.txt pyproject.toml
			build_coder_page ;;
		node-22) # Node.js 22 for the AI SDK; needs micromamba, unless node is new enough
			install_node_22 ;;
		typescript-tools) # the SDK, compiler and linter of the TypeScript library
			install_npm sdk/typescript .limpet-stamp --include dev ;;
		web-tools) # the libraries of the dashboard
			install_npm web .package-lock.json ;;
		gotestsum) # the runner of Go tests
			install_tool gotestsum v1.13.0 from_go gotest.tools/gotestsum ;;
		golangci-lint) # the linter and formatter of Go
			install_tool golangci-lint v2.15.0 from_go github.com/golangci/golangci-lint/v2/cmd/golangci-lint ;;
		generators) # the plugins of protoc
			install_tool protoc-gen-go v1.36.12 from_go google.golang.org/protobuf/cmd/protoc-gen-go
			install_tool protoc-gen-go-grpc v1.6.2 from_go google.golang.org/grpc/cmd/protoc-gen-go-grpc
			install web-tools ;;
		uv) # the installer of all other Python packages
			install_tool uv 0.13.15 from_pip ;;
		python-linters) # ruff and mypy
			install_tool ruff 0.17.8 from_uv
			install_tool mypy 2.5.0 from_uv ;;
		hatchling) # the builder of wheels
			install_tool hatchling 1.33.0 from_uv ;;
		packagers) # the tools of make packages
			install typescript-tools hatchling
			install_tool nfpm v2.48.0 from_go github.com/goreleaser/nfpm/v2/cmd/nfpm ;;
		package-tools) # the tools of tests/packages
			install packagers
			install_tool twine 6.2.0 from_uv
			install_debian lintian=lintian rpm=rpm unzip=unzip systemd-analyze=systemd ;;
		kubernetes) # Kubernetes, Helm and etcd; needs micromamba
			install_tool kubernetes 1.34.3-4.2.0-3.4.16 kubernetes_from_conda ;;
		minio) # an S3 server, for the test of backups; needs micromamba
			install_tool minio 2025.01.20.14.49.07 minio_from_conda ;;
		llama) # llama.cpp for processors; needs micromamba
			install_tool llama 9222 llama_from_conda ;;
		peers) # the servers and SDKs of make peer-bench
			install_tool restate-server 1.8.1 restate_from_npm
			install_tool nats-server v2.15.3 from_go github.com/nats-io/nats-server/v2
			install_venv .cache/venv-restate bench/measure/workers/restate-sdk/requirements.txt
			install typescript python ip=iproute2 unshare=util-linux
			scripts/install-sdks.sh bench/measure/workers/restate-sdk ;;
		*=*) install_debian "$name" ;;
		*) refuse_name "$name" ;;
		esac
	done
}

# install_debian PROGRAM=PACKAGE...
install_debian() {
	local pair missing=()
	for pair in "$@"; do
		case $pair in
		python3=*) python3 -c 'import ensurepip, venv' 2>/dev/null ;;
		*) command -v "${pair%%=*}" >/dev/null ;;
		esac || missing+=("${pair#*=}")
	done
	# protoc needs the standard messages, which are in a package that Debian only recommends.
	[[ $* != *protoc=* ]] || [ -e /usr/include/google/protobuf/timestamp.proto ] || missing+=(libprotobuf-dev)
	if [ "${#missing[@]}" -eq 0 ]; then return; fi
	if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
		echo "missing, and to be installed by hand (Debian names): ${missing[*]}" >&2
		[ -z "${REQUIRE_TOOLS:-}" ] || exit 1
		return
	fi
	[ -n "$has_package_lists" ] || apt-get update -qq
	has_package_lists=yes
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# install_npm DIRECTORY STAMP FLAG...: installs the versions of a lock file.
install_npm() {
	local stamp=$1/node_modules/$2
	if [ -e "$stamp" ] && [ ! "$1/package-lock.json" -nt "$stamp" ]; then return; fi
	install node
	npm ci --prefix "$1" "${@:3}" --no-audit --no-fund --ignore-scripts --loglevel error
	touch "$stamp"
}

build_typescript() {
	local dir=sdk/typescript
	local stamp=$dir/node_modules/.limpet-library-stamp sources=("$dir"/{src,browser,*.json,node_modules/.limpet-stamp})
	if [ -e $stamp ] && [ -d $dir/dist ] && [ -z "$(find "${sources[@]}" -newer $stamp)" ]; then return; fi
	rm -rf $dir/dist # tsc keeps the output of files that are gone
	npm run --prefix $dir --silent build -- --noCheck
	touch $stamp
}

build_coder_page() {
	install node git=git
	if ! node -e 'const [a, b] = process.versions.node.split(".").map(Number); process.exit(a > 22 || (a === 22 && b >= 12) || (a === 20 && b >= 19) ? 0 : 1)'; then
		echo "the version of Node.js is $(node --version): Vite needs 20.19, 22.12 or a later version, from https://nodejs.org" >&2
		exit 1
	fi
	install_npm examples/coder .package-lock.json --include dev
	npm run --prefix examples/coder --silent build
}

# install_venv DIRECTORY REQUIREMENTS...
install_venv() {
	local stamp=$1/.limpet-stamp files=("${@:2}")
	if [ -e "$stamp" ] && [ -z "$(find "${files[@]}" -newer "$stamp")" ]; then return; fi
	install uv
	echo "installing the Python packages of $2"
	python3 -m venv --clear --without-pip "$1"
	"$tools/uv/bin/uv" pip install --quiet --python "$1" "${files[@]/#/--requirement=}"
	touch "$stamp"
}

# Scripts that need this version put .tools/node-22/bin first in their PATH.
install_node_22() {
	install node
	node -e 'process.exit(parseInt(process.versions.node) >= 22 ? 0 : 1)' || install_tool node-22 22.22.3 node_from_conda
}

# install_tool TOOL VERSION FUNCTION [ARGUMENT]: calls one of the functions below, which read $tool and $version. The
# name of the stamp file contains the version, so a new version is installed again.
install_tool() {
	local tool=$1 version=$2
	if [ -e "$tools/$tool@$version" ]; then return; fi
	echo "installing $tool@$version"
	rm -rf "${tools:?}/$tool" "$tools/$tool"@*
	mkdir -p "$tools/bin"
	"${@:3}"
	touch "$tools/$tool@$version"
}

# The compiler is faster if it collects garbage less often.
from_go() { GOGC=400 GOMEMLIMIT=6GiB GOBIN=$tools/bin GOFLAGS="-trimpath -gcflags=all=-dwarf=false" go install -ldflags "-s -w" "$1@$version"; }

from_pip() {
	install python
	python3 -m venv "$tools/$tool"
	"$tools/$tool/bin/pip" install --quiet --disable-pip-version-check "$tool==$version"
}

# Each Python tool gets its own virtual environment. Unlike pip, uv keeps packages unpacked in a cache that all checkouts share.
from_uv() {
	install uv
	python3 -m venv --without-pip "$tools/$tool"
	"$tools/uv/bin/uv" pip install --quiet --python "$tools/$tool" "$tool==$version"
}

# Only the package for this platform is installed. The package that selects it depends on a library for telemetry.
restate_from_npm() {
	local package
	install node
	package=@restatedev/$tool-$(node -p 'process.platform + "-" + process.arch')
	npm install --prefix "$tools/$tool" --no-audit --no-fund --ignore-scripts --loglevel error "$package@$version"
	ln -sf "../$tool/node_modules/$package/bin/$tool" "$tools/bin"
}

# The version has the form KUBERNETES-HELM-ETCD.
kubernetes_from_conda() {
	local kubernetes helm etcd
	IFS=- read -r kubernetes helm etcd <<<"$version"
	from_conda kubernetes-server="$kubernetes" kubernetes-client="$kubernetes" kubernetes-helm="$helm" etcd="$etcd"
}

minio_from_conda() { from_conda minio-server="$version"; }

node_from_conda() { from_conda nodejs="$version"; }

llama_from_conda() { from_conda "llama.cpp=$version=cpu*"; }

# from_conda PACKAGE=VERSION...
from_conda() {
	command -v micromamba >/dev/null || { echo "micromamba is missing: it installs $* from conda-forge" >&2 && exit 1; }
	micromamba create --quiet --yes --prefix "$tools/$tool" --override-channels --channel conda-forge "$@"
}

install "${@:-debian}"
