// Package scripts tests which tests scripts/go-test.sh selects. A mistake in that script can leave out tests without a failure.
package scripts
