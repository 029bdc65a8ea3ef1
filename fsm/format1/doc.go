// Package format1 replays log entries of format 1 by the rules of the release that wrote them, 0.0.1.
//
// A cluster that was last used with that release has such entries on disk, and its callers already have the results.
// The rules of later releases could produce other results, so this package keeps the old ones. It is frozen: its
// behaviour must not change, and new features don't belong here. Before the first entry of a later format, package fsm
// reads a snapshot of this machine, and continues with the current rules.
package format1
