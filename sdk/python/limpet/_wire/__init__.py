"""The way to a cluster: gRPC over HTTP/2, with the choice of nodes of the Go SDK.

All of it runs in one thread with an event loop of its own (`thread`). So a method that blocks its own loop doesn't stop
heartbeats and reports, and callers work from any thread and any loop.

`connection` implements gRPC with the package h2, because grpcio can't be used again after a fork, and doesn't show
whether a node is silent. Only a worker's stream of assignments needs grpcio; `listener` has the reason.
"""
