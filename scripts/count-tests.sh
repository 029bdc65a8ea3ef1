#!/usr/bin/env bash
# Adds up the results of the test suites, and prints "N passed, N failed, N skipped". It fails if a test has failed, or
# if a test was skipped that scripts/expected-skips.txt doesn't allow. Such a test counts as failed.
#
#	scripts/count-tests.sh [DIRECTORY...]
#
# Each suite writes its three numbers to a file in DIRECTORY/counts, and a line for each skipped test to a file with the
# same name in DIRECTORY/skipped. The default is .cache.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[ $# -gt 0 ] || set -- .cache
expected=scripts/expected-skips.txt

patterns=$(grep -vE '^(#|$)' "$expected")

passed=0 failed=0 skipped=0
for directory in "$@"; do files+=("$directory"/counts/*); done
for file in "${files[@]}"; do
	[ -e "$file" ] || continue
	suite=${file##*/}
	if ! grep -qxE '[0-9]+ [0-9]+ [0-9]+' "$file"; then
		echo "$suite has ended without its numbers"
		failed=$((failed + 1))
		continue
	fi
	read -r p f s <"$file"
	names=$(cat "${file%/counts/*}/skipped/$suite" 2>/dev/null || true)
	allowed=$(grep -cE "$patterns" <<<"$names" || true)
	# Some suites only count their skipped tests, and Node.js lists a skipped group of tests without counting it.
	listed=$(grep -c . <<<"$names" || true)
	unexpected=$(((s > listed ? s : listed) - allowed))
	if [ "$unexpected" -gt 0 ]; then
		echo "$suite has skipped tests that $expected doesn't allow: $unexpected"
		grep -vE "$patterns" <<<"$names" | sed -n 's/^./  &/p' || true
	fi
	f=$((f + unexpected)) s=$allowed
	passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
done

echo "$passed passed, $failed failed, $skipped skipped"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
