// Package backup writes and reads backup files, which contain the complete state of a cluster.
//
// A file begins with a header of 512 bytes: one line of JSON, padded with spaces. `head -1` prints it. The rest is a
// compressed snapshot of the state, in the same format as Raft's snapshots. So every version that can read the
// cluster's snapshots can also read its backups. From level 9 on, the values of stored keys follow the snapshot in the
// same compressed stream; cluster/valuestore/rows.go has their format.
package backup
