package naming

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
)

// HashKey returns the name of a key's directory on a worker's disk, and of the record of its deletion. It is in hex, so it also works
// where names ignore case. Disks and logs depend on the result, so it must never change.
func HashKey(space, key string) string {
	const hashBytes = 20
	sum := sha256.Sum256(fmt.Appendf(nil, "%d:%s%s", len(space), space, key))
	return hex.EncodeToString(sum[:hashBytes])
}
