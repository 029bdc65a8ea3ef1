// Package ids defines the types of identifiers. It also derives identifiers from others, so that all nodes compute the
// same ones.
package ids

import (
	"crypto/sha1" //nolint:gosec // for UUIDs of version 5
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"strings"
)

// Identifiers are UUIDs in text form. Separate types let the compiler notice when they are mixed up.
type (
	// Tenant identifies a tenant. It is the `sub` claim of the tenant's tokens.
	Tenant string
	// Workflow identifies a workflow, with all its versions.
	Workflow string
	// Version identifies one version of a workflow.
	Version string
	// Worker identifies a worker. A process that has a permanent identity keeps its worker after a restart.
	Worker string
	// Run identifies one run of a workflow.
	Run string
	// TaskRun identifies one task of a run, with all its attempts.
	TaskRun string
	// Node identifies a coordinator node.
	Node string
	// Session identifies one connection of a worker.
	Session string
)

// Valid reports whether s has the form of a UUID in lower case.
func Valid(s string) bool {
	if len(s) != 36 {
		return false
	}
	for i := range len(s) {
		c := s[i]
		switch {
		case i == 8 || i == 13 || i == 18 || i == 23:
			if c != '-' {
				return false
			}
		case (c < '0' || c > '9') && (c < 'a' || c > 'f'):
			return false
		}
	}
	return true
}

// ForTask returns the ID of the task run for the task with the given index. total is the number of tasks in the run. If
// there is only one task, its task run has the ID of the run, as the SDKs expect. Otherwise, the ID begins like the ID
// of the run, and ends with a hash of the run's ID and the index. Any node can therefore create a run ID without
// knowing the workflow.
func ForTask(run Run, index, total int) TaskRun {
	if total == 1 || len(run) != 36 {
		return TaskRun(run)
	}
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%s/%d", run, index)
	return TaskRun(fmt.Sprintf("%s%012x", run[:24], h.Sum64()&(1<<48-1)))
}

// Derive returns a new ID that depends only on id and what, so all nodes compute the same one. what describes the
// purpose of the new ID.
func Derive(id, what string) string {
	if len(id) != 36 {
		return id + "/" + what // some tests use IDs that are not UUIDs
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(id + "/" + what))
	return fmt.Sprintf("%s%012x", id[:24], h.Sum64()&(1<<48-1))
}

// Hash returns a hash of s, from which an ID can be derived. It is the same on all nodes.
func Hash(s string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(s))
	return h.Sum32()
}

// DeriveAt returns a new ID for an object that no other ID leads to. Like the IDs that nodes create, it is a UUID of
// version 7, which begins with the time. wall is in Unix nanoseconds.
func DeriveAt(wall int64, what string) string {
	sum := sha256.Sum256([]byte(what))
	text := fmt.Sprintf("%012x7%03x8%x", uint64(wall/1_000_000)&(1<<48-1), uint16(sum[0])<<4|uint16(sum[1]>>4), sum[2:10])
	return text[:8] + "-" + text[8:12] + "-" + text[12:16] + "-" + text[16:20] + "-" + text[20:32]
}

// ForStep returns the ID that the libraries give to the step of a call: the UUID of version 5 of "COUNT:NAME" in the namespace of
// the call's ID. It returns an empty string if that ID isn't a UUID.
func ForStep(call, name string, count int32) string {
	namespace, err := hex.DecodeString(strings.ReplaceAll(call, "-", ""))
	if err != nil || !Valid(call) {
		return ""
	}
	sum := sha1.Sum(fmt.Appendf(namespace, "%d:%s", count, name)) //nolint:gosec // version 5 requires SHA-1
	sum[6], sum[8] = sum[6]&0x0f|0x50, sum[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
}
