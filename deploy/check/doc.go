// Package check tests the files in deploy with the libraries of Helm, Kubernetes and Docker Compose, and the chart also
// with a real API server. It is a separate module, because these libraries are large and Limpet doesn't need them.
package check
