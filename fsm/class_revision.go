package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// An export writes the revision of each key, so that an import can replace the key only if it is unchanged. A revision has two
// hashes. The origin names the cluster and the key: it distinguishes a deleted key from one that has never existed here. The
// content covers the version and the timers, because a change of the timers leaves the version as it is.
//
// Users keep exports, and the log contains revisions, so both hashes must never change.

// Revision returns the revision of a key's state, lists and timers. It needs no values from the disk.
func Revision(v state.View, k *state.StoredKey) string {
	return hashOrigin(v.ClusterID(), k.ID) + "-" + hashContent(k)
}

func hashOrigin(clusterID string, id state.KeyID) string {
	sum := sha256.Sum256([]byte(clusterID + "\x00" + string(id)))
	return hex.EncodeToString(sum[:6])
}

// hashContent includes the latest run of each timer, because an import drops the steps of its tries.
func hashContent(k *state.StoredKey) string {
	text := fmt.Appendf(nil, "%q", k.Version)
	for i := range k.Timers {
		t := &k.Timers[i]
		text = fmt.Appendf(text, " %q %q %q %d %q %q", t.Name, t.Method, t.Argument, t.DueWall, t.CallID, t.Run)
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:10])
}

// ImportConflict returns why an import of a line with this revision would overwrite or undo a change of the key id, or "" if it
// wouldn't. current is the key's data, or nil. The revision is empty if the line has none.
func ImportConflict(v state.View, id state.KeyID, current *state.StoredKey, revision string) cause.Code {
	origin, content, _ := strings.Cut(revision, "-")
	hasData := current != nil && (current.Version != "" || len(current.Timers) > 0) // an import keeps the folder
	if hasData && content == hashContent(current) {
		return ""
	}
	isOrigin := func(clusterID string) bool { return origin == hashOrigin(clusterID, id) }
	switch isFromHere := isOrigin(v.ClusterID()) || slices.ContainsFunc(v.FormerIDs(), isOrigin); {
	case hasData && isFromHere:
		return cause.StoredKeyChanged
	case hasData:
		return cause.StoredKeyNotExported
	case isFromHere:
		return cause.StoredKeyDeleted
	}
	return ""
}
