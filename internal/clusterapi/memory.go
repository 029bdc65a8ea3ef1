package clusterapi

import "fmt"

// Memory is the memory limit of a node and the memory that the node needs, in bytes.
type Memory struct {
	Node string
	// Limit is the maximum, or 0 if it is unknown.
	Limit uint64
	Used  uint64
}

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
