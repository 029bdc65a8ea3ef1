// Package class serves the calls of classes, for gRPC, HTTP and operators alike.
package class


