// Package testkit has helpers for the tests of several packages: virtual time, property tests, tests that are too slow
// for the race detector, the program for tests with real nodes, and text in the forms in which programs save it.
package testkit
