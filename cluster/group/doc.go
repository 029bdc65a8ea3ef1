// Package group runs one Raft group on one node: the replicated state, its leadership, linearizable reads, and
// snapshots.
//
// A process can have several groups. Each [Group] gets its log, its transport and its callbacks from a [Config], and
// there is no global state. The package doesn't depend on gossip, leases or connections. [Machine] explains how
// entries are applied, and DESIGN.md lists the other invariants.
package group
