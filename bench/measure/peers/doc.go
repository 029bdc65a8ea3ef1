// Package peers measures Limpet beside Restate and NATS JetStream: `make peer-bench`. contributing/speed.md describes the
// flags, and how the systems differ.
//
// A path is a way from a caller to a worker, such as HTTP to a Python class. A turn measures one path of one system:
//
//  1. Start three new nodes and the worker on loopback, and wait until all nodes answer calls.
//  2. Warm up with the highest load, until each key was called and the time of the warm-up is over.
//  3. Measure each load, the highest first. A load is a number of callers, which each call one random key after another.
//  4. Stop all processes, and delete their data.
//
// The path "streams" has its own steps and table; see streams.go.
//
// Only one turn runs at a time. A round has a turn for each path and system, and every second round reverses the order of
// the systems. The same code makes the load, and checks the answers, for all systems.
//
// `measure peers` runs this package in the program of the directory sdks. That is a module of its own, so that Limpet doesn't
// depend on the Go SDKs of the peers. bench/measure/workers has the workers in Python and TypeScript.
package peers
