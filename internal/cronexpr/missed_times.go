package cronexpr

import (
	"encoding/json"
)

// MissedKey is the key in the metadata of a cron that decides which missed times start a run after
// an outage.
const MissedKey = "limpet.missed"

// Values of [MissedKey].
const (
	MissedLast = "last" // the last missed time; this is the default
	MissedSkip = "skip" // no missed time
	MissedAll  = "all"  // all missed times, one after the other
)

// MissedPolicy returns the value of [MissedKey] in the metadata of a cron. It returns false if the
// value is invalid.
func MissedPolicy(metadata []byte) (string, bool) {
	var members map[string]json.RawMessage
	if json.Unmarshal(metadata, &members) != nil || members[MissedKey] == nil {
		return MissedLast, true
	}
	var word string
	if json.Unmarshal(members[MissedKey], &word) != nil {
		word = string(members[MissedKey])
	}
	return word, word == MissedLast || word == MissedSkip || word == MissedAll
}
