//go:build !linux

package agent

import "os"

// machineIDs returns no IDs on this system. The agent can therefore not prove that the previous process has ended, and
// asks the cluster.
func machineIDs() (machine, boot, space string) { return "", "", "" }

func processStart(int) (ticks uint64, exists bool) { return 0, true }

func fileID(*os.File) string { return "" }
