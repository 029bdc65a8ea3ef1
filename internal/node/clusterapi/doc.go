// Package clusterapi defines the errors and types that the packages cluster and transport exchange.
// Neither of these packages imports the other.
package clusterapi
