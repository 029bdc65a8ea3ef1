// Package state contains the objects of the replicated state, with their indexes and snapshots.
//
// Only the machine of package fsm changes a [State]. A [View] is for reading. Any number of goroutines may read a view
// that no longer changes. Objects are replaced, never changed, so a view keeps its contents, and a copy of a state only
// copies the roots of its tables.
//
// Each kind of object has a file with its fields, its encoding in snapshots, and the methods that store it and update
// the indexes. Some types are defined in packages limitstate, output and trigger. Only the files of this package write
// to tables. tables.go lists all tables and indexes. Copies, snapshots and hashes use that list. [View.Check] reports
// contradictions between tables and indexes.
//
// Package fsm decides what a command changes. This package makes no decisions.
package state
