// Package scripts tests which tests the Makefile and the scripts select. A mistake there can leave out tests without a
// failure. It also tests the targets that earlier releases named.
package scripts
