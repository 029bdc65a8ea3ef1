// Package forward sends the commands of a node's clients to the leader, wherever the leader is, and returns their
// results after this node has applied them.
//
// A [Forwarder] doesn't depend on Raft, on connections or on elections. Its node tells it how to reach the leader
// ([Config].Find), which results were applied ([Forwarder.Answer]) and which commands the leader refused
// ([Forwarder.HandleRefusal]). Start reading at [Forwarder].
package forward
