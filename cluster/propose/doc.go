// Package propose is the leader's write path. It queues the commands that all nodes send, combines them into log
// entries, and refuses new runs while the leader is saturated.
//
// A [Proposer] serves one leadership, until its first error. It does not depend on Raft, on connections or on the node:
// [Config] provides the log, the initial state and callbacks. Start reading at [Proposer]. saturation.go explains the
// load control, and low_memory.go the refusals while a node is short of memory.
package propose
