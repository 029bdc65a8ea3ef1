// Package cluster runs a coordinator node. It replicates the state with Raft, finds the other nodes with gossip, and
// passes commands from any node to the leader's log.
//
// A [Node] replicates an [fsm.Machine]. It knows which node is the leader, which commands are committed, and which
// workers are alive. The fsm package defines the effect of each command. [Config].Decide chooses the worker for each
// task, and [Config].Sink receives the changes that concern clients and workers.
//
// # Rules for callers
//
//  1. [Config].Decide must be a pure function. Only the leader calls it, from one
//     goroutine at a time.
//  2. The node calls [Config].Sink and [Config].OnIsolated from its own goroutines,
//     but never from the one that applies entries. They may read the [state.View],
//     but must not wait for the result of [Node.Propose].
//  3. A command with a request id takes effect only once. After an error, callers
//     can propose the same command again.
//  4. [Node.Close] stops a node that will restart, and [Node.Leave] removes it from
//     the cluster permanently.
//
// DESIGN.md explains the design, and the comment of [Node] how goroutines end.
package cluster
