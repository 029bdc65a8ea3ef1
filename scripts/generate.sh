#!/usr/bin/env bash
# Generates the Go code, the libraries' messages and the types of the dashboard from the .proto files in api: `make generate`.
# With --check, it changes nothing, and fails if the committed code is outdated.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

protoc_version=3.21.12
types=web/src/api

# The dashboard gets only types, and they describe the JSON of encodeJSON in transport/dashboard: 64-bit numbers and
# enums are strings, and only messages and optional fields can be absent.
options=onlyTypes=true,useJsonName=true,forceLong=string,useOptionals=messages,useAsyncIterable=true
options+=,stringEnums=true,enumsAsLiterals=true,unrecognizedEnum=false
options+=,exportCommonSymbols=false,annotateFilesWithVersion=false

case $* in
"") into=. ;;
--check) into=.cache/generated && rm -rf $into ;;
*) echo "usage: scripts/generate.sh [--check]" >&2 && exit 2 ;;
esac

scripts/deps.sh generators
if [ "$(protoc --version 2>/dev/null)" != "libprotoc $protoc_version" ]; then
	echo "protoc $protoc_version is needed (Debian: protobuf-compiler); found: $(protoc --version 2>&1 || true)" >&2
	exit 1
fi

# Imports are relative to api, and the generated Go code is in the directories of the .proto files.
protos=(api/{compat,compat/v1,limpet/v1}/*.proto)
mkdir -p $into/api $into/$types
protoc -I api --plugin=.tools/bin/protoc-gen-go --plugin=.tools/bin/protoc-gen-go-grpc \
	--go_out=$into/api --go_opt=paths=source_relative --go-grpc_out=$into/api --go-grpc_opt=paths=source_relative "${protos[@]#api/}"
protoc -I api --plugin=web/node_modules/.bin/protoc-gen-ts_proto --ts_proto_out=$into/$types --ts_proto_opt=$options limpet/v1/admin.proto
go run ./scripts/tools/libraryproto $into
if [ $into = . ]; then exit; fi

status=0
for file in $(cd $into && find . -type f); do
	diff -u "$file" "$into/$file" || status=1
done
for file in $(find api -name '*.pb.go') $(find $types -type f); do
	[ -e "$into/$file" ] || { echo "$file: no contract makes it" && status=1; }
done
exit $status
