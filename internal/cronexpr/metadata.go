package cronexpr

import (
	"encoding/json"
	"time"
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

// Metadata returns the metadata of a run that a cron starts: the cron's own metadata, which is a
// JSON object or empty, together with the cron's expression, its name and the time of the tick.
func Metadata(own []byte, expression, name string, tick time.Time) []byte {
	all := map[string]json.RawMessage{}
	if len(own) > 0 && json.Unmarshal(own, &all) != nil {
		all = map[string]json.RawMessage{} // can't happen, because the metadata was validated before
	}
	for key, value := range map[string]string{
		"hatchet__cron_expression": expression, "hatchet__cron_name": name, "hatchet__cron_scheduled_at": tick.UTC().Format(time.RFC3339),
	} {
		if text, err := json.Marshal(value); err == nil && value != "" {
			all[key] = text
		}
	}
	out, err := json.Marshal(all)
	if err != nil {
		return own
	}
	return out
}
