// Package fsm is Limpet's replicated state machine. It contains the rules by which commands and deadlines change the
// state.
//
// All nodes apply the same entries and must get exactly the same state, even if their clocks, processors and builds
// differ. So the package never reads a clock, uses random numbers, starts goroutines, does I/O or depends on the order
// of a map. A linter and a test check this.
//
// # Rules for callers
//
//  1. Only one goroutine at a time may use a [Machine]. Any number of goroutines can read the [state.View] that
//     [Machine.View] returns, for any time.
//  2. Entries must be applied in the order of the log, each of them once.
//  3. The cluster time never goes back. An entry with an older [state.Stamp] is applied at the current cluster time.
//  4. The node that receives a request chooses the IDs of new objects and the request ID. A command that is applied twice
//     changes the state only once.
//  5. A command that is refused has a [Refusal] in its [Result], and has changed nothing.
//  6. An [Effect] contains only the ID of a changed object. Callers read the new state from the view. Effects can be merged
//     or repeated, or replaced by a [Reset].
//
// Deadlines take effect in [Machine.Apply], at the time of the entry and before its commands. So a deadline never races
// with a command. One entry handles up to [MaxTimers] deadlines.
//
// # Terms
//
// The level of a cluster is the version of these rules; see [state.FirstLevel]. A run with a sticky strategy is pinned
// to a worker: a HARD run can use only this worker, and a SOFT run prefers it. A place is the right of one run or task
// run to run under a concurrency limit, and a claim is its request for places; see package limits.
package fsm
