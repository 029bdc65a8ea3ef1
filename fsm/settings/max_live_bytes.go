package settings

// Until an operator sets MaxLiveBytes, the leader computes it from the memory of the smallest node. To mark such a
// value, the leader chooses one byte more than a whole number of MiB.
const (
	mib           = 1 << 20
	automaticMark = 1
)

// Automatic reports whether no operator has set this value of MaxLiveBytes. It is then a marked value from the leader,
// or the default.
func Automatic(maxLiveBytes int64) bool {
	return maxLiveBytes == 0 || maxLiveBytes == DefaultMaxLiveBytes || maxLiveBytes%mib == automaticMark
}

// Chosen returns the value to store when an operator sets MaxLiveBytes. This is the given number. If Automatic would
// return true for it, Chosen returns one or two bytes less.
func Chosen(bytes int64) int64 {
	for bytes > 0 && Automatic(bytes) {
		bytes--
	}
	return bytes
}

// ForMemory returns the largest MaxLiveBytes that is safe on a node with the given memory in bytes. A follower has two
// copies of the state in memory while it reads a snapshot, and the process needs memory for other purposes too.
func ForMemory(bytes uint64) int64 {
	const process, least = 64 * mib, 16 * mib
	fits := (max(bytes, process) - process) / 5 * 2
	return int64(max(least, min(fits, 1<<50)/mib*mib)) + automaticMark
}
