// Package limitstate contains the records that the state stores for concurrency limits, rate limits and batches: claims,
// their keys, rate limits, and batch queues. Package limits has the rules that change them, and explains how they work
// together. The records are a separate package because package state must import them.
package limitstate
