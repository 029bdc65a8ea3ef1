// Package demo contains the runs and workers of `limpet dev --demo`. Each run has twelve steps. Its worker counts them,
// in memory and in a file. A step fails if the worker doesn't have the count of the step before. Workers and clients
// record what they do in files, so that any process can create a report, also after a process was killed.
//
// With --check, conversations also show sticky keys: their workers count messages in memory, and save the counts only
// when they hand a conversation over.
package demo
