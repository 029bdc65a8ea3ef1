package clusterapi

import (
	"fmt"
	"time"
)

// Memory is the memory limit of a node and the memory that the node needs, in bytes.
type Memory struct {
	Node string
	// Limit is the maximum, or 0 if it is unknown.
	Limit uint64
	Used  uint64
}

// MemoryError means that a node has too little memory for more work. The call had no effect. The
// error wraps [ErrOverloaded].
type MemoryError struct {
	Memory

	// After is the time that the client should wait before its next try.
	After time.Duration
	// Payloads is the size of the inputs and outputs of all runs in memory, and MaxPayloads is its
	// limit. Both are 0 if the error has another reason.
	Payloads, MaxPayloads uint64
}

// Error returns the text of [ErrOverloaded], followed by the reason.
func (e *MemoryError) Error() string {
	return fmt.Sprintf("%v: %s", ErrOverloaded, e.Reason())
}

// Reason returns which limit was reached, without the text of [ErrOverloaded].
func (e *MemoryError) Reason() string {
	if e.MaxPayloads > 0 {
		return fmt.Sprintf("the inputs and outputs of all runs use %s of the %s that max-live-bytes allows; the smallest node, %s, can use %s of memory",
			Size(e.Payloads), Size(e.MaxPayloads), e.Node, Size(e.Limit))
	}
	return fmt.Sprintf("node %s is low on memory: it uses %s of %s, and reserves the rest for runs that have started", e.Node, Size(e.Used), Size(e.Limit))
}

// Unwrap returns [ErrOverloaded].
func (*MemoryError) Unwrap() error { return ErrOverloaded }

// Size returns a number of bytes with a unit, such as 1.5 GiB.
func Size(bytes uint64) string {
	const step = 1024
	if bytes < step {
		return fmt.Sprintf("%d bytes", bytes)
	}
	value, unit := float64(bytes)/step, 0
	for units := "KMGTPE"; value >= step && unit < len(units)-1; unit++ {
		value /= step
	}
	return fmt.Sprintf("%.1f %ciB", value, "KMGTPE"[unit])
}
