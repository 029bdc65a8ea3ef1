// Package logs keeps the last lines of a node's log in memory, so that the node can show them to an operator who has no
// access to the log itself. It also limits how often a node writes log lines of the same kind.
//
// Anybody who can reach a port can send invalid data thousands of times a second, and calls to a dead node fail several
// times a second. The limit applies to all kinds of lines, because unexpected ones could fill the disk too. For each
// kind, the package writes the first lines at once and counts the others. After 30 seconds, one line reports how many
// there were. Kinds that clients and peers are known to cause get one line in 30 seconds, and all others get 20.
package logs
