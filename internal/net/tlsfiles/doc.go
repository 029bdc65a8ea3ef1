// Package tlsfiles configures TLS from files, for the ports of a node and for programs that connect to them.
//
// Both sides use TLS 1.3, which all published SDKs support. Changed files are loaded without a restart, and invalid
// files are ignored. If a connection fails, the error names the setting to change.
package tlsfiles
