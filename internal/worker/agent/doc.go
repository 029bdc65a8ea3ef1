// Package agent runs a worker program behind a local agent. The program can use any SDK and needs no changes. The agent
// adds what the Go SDK has built in: a permanent identity, gossip, failover between nodes, and a drain before the
// program stops.
//
// The program connects to the agent, and the agent to the cluster. If a node fails, the agent keeps the program's
// streams open, and repeats calls at another node with the same request ID. When the program ends, the agent reports
// that to the cluster at once.
package agent
