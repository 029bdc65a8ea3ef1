// Package transport contains no code. Its subpackages serve the gRPC and HTTP ports of a node, and DESIGN.md lists them.
//
// The tests in this directory check rules that apply to every call of every service: permissions, the separation of
// tenants, the handling of bad input, and that logs contain no user data.
package transport
