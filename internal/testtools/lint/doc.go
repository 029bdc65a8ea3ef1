// Package lint contains tests that check rules of this repository: deterministic packages, allowed
// imports and calls, and links in documents. They need only the Go toolchain. Each rule has a second
// test, which checks that the rule finds the mistakes in testdata.
package lint
