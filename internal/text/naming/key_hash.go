package naming

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// HashKey returns the name of a key's directory on a worker's disk, and of the record of its deletion. It is in hex, so it also works
// where names ignore case. Disks and logs depend on the result, so it must never change.
func HashKey(space, key string) string {
	const hashBytes = 20
	sum := sha256.Sum256(fmt.Appendf(nil, "%d:%s%s", len(space), space, key))
	return hex.EncodeToString(sum[:hashBytes])
}

// ShortFolderNameBytes is the length of the name of a folder with a short path.
const ShortFolderNameBytes = 12

// HasShortPath reports whether a folder ID, which consists of [HashKey], a hyphen and a name, is the ID of a folder with a short
// path. Workers of release 0.4.0 don't find such a folder.
func HasShortPath(folderID string) bool {
	_, name, _ := strings.Cut(folderID, "-")
	return len(name) == ShortFolderNameBytes
}
