package cronexpr

import (
	"encoding/json"
	"time"
)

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
