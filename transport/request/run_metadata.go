package request

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// Metadata keys with the prefix ReservedPrefix are set by the cluster. SDKs read these keys and trust their values.
const (
	ReservedPrefix = "hatchet__"

	// ResumedKey is the key that tells a durable task whether it continues on the worker of its last attempt.
	ResumedKey = state.IdentityPrefix + "resumed"

	eventIDMetadataKey  = ReservedPrefix + "event_id"
	eventKeyMetadataKey = ReservedPrefix + "event_key"
)

// maxRequestIDBytes limits the value of limpet.request_id.
const maxRequestIDBytes = 256

// eventSourceKeys are the reserved keys that SDKs set themselves. They name the task run that has pushed an event.
var eventSourceKeys = []string{ReservedPrefix + "source_workflow_run_id", ReservedPrefix + "source_step_run_id"} //nolint:gochecknoglobals // a table that is never changed

// Metadata returns the metadata of a call without the reserved keys, which SDKs copy from the run that makes the call.
// Only the keys in eventSourceKeys stay. The metadata must be empty or a JSON object. Metadata also returns the policy in
// the key limpet.on_lost, and checks limpet.key, limpet.release and limpet.worker. It refuses limpet.request_id; see
// [CutRequestID]. Errors use field as the name of the metadata.
func Metadata(field string, metadata []byte) ([]byte, limpetv1.OnLost, error) {
	m, ok := decodeMetadataWithReservedKeys(metadata)
	if !ok {
		return metadata, limpetv1.OnLost_ON_LOST_UNSET, nil
	}
	if id, ok := m[limpetv1.MetadataRequestID]; ok {
		return nil, limpetv1.OnLost_ON_LOST_UNSET, MisplacedRequestID(field, string(id))
	}
	before := len(m)
	maps.DeleteFunc(m, func(k string, _ json.RawMessage) bool {
		isReserved := strings.HasPrefix(k, ReservedPrefix) && !slices.Contains(eventSourceKeys, k)
		return k == ResumedKey || strings.HasPrefix(k, keymeta.PinPrefix) || isReserved
	})
	if _, err := keymeta.Parse(field, m); err != nil {
		return nil, limpetv1.OnLost_ON_LOST_UNSET, err
	}
	onLost, err := readOnLostPolicy(field, m)
	if err != nil || len(m) == before {
		return metadata, onLost, err
	}
	if len(m) == 0 {
		return nil, onLost, nil
	}
	return encodeJSON(m), onLost, nil
}

// CutRequestID returns the metadata of a trigger without the entry limpet.request_id, and the value of this entry. The value
// is empty if the entry is missing. The metadata must be empty or a JSON object. Errors use field as its name.
func CutRequestID(field string, metadata []byte) (rest []byte, id string, err error) {
	if !bytes.Contains(metadata, []byte(limpetv1.MetadataRequestID)) && !bytes.Contains(metadata, []byte(`\u`)) {
		return metadata, "", nil
	}
	m, _ := decodeMetadataWithReservedKeys(metadata)
	raw, ok := m[limpetv1.MetadataRequestID]
	if !ok {
		return metadata, "", nil
	}
	if json.Unmarshal(raw, &id) != nil || id == "" || len(id) > maxRequestIDBytes {
		return nil, "", input.Invalid(field+"."+limpetv1.MetadataRequestID, string(raw),
			fmt.Sprintf("must be a string of 1 to %d bytes", maxRequestIDBytes), "use a new UUID for each run")
	}
	if delete(m, limpetv1.MetadataRequestID); len(m) == 0 {
		return nil, id, nil
	}
	return encodeJSON(m), id, nil
}

// MisplacedRequestID returns the error for an entry limpet.request_id in metadata that doesn't belong to a gRPC trigger.
func MisplacedRequestID(field, id string) error {
	return input.Invalid(field+"."+limpetv1.MetadataRequestID, id,
		"is only for runs that an SDK starts directly", "omit it, or send the header "+limpetv1.HeaderRequestID)
}

// EventMetadata returns the metadata for the runs that an event starts. metadata is the metadata of the event, which
// [Metadata] must have returned.
func EventMetadata(metadata []byte, id, key string) []byte {
	m := map[string]json.RawMessage{}
	_ = json.Unmarshal(metadata, &m) // the metadata was checked when the event arrived
	m[eventIDMetadataKey], m[eventKeyMetadataKey] = encodeString(id), encodeString(key)
	return encodeJSON(m)
}

// decodeMetadataWithReservedKeys decodes the metadata if it may contain a reserved key or the key limpet.on_lost. Otherwise it
// returns false, which saves the time to decode it. It always decodes metadata with a backslash, because such a key may
// be written with escapes.
func decodeMetadataWithReservedKeys(metadata []byte) (map[string]json.RawMessage, bool) {
	if !bytes.Contains(metadata, []byte(ReservedPrefix)) && !bytes.Contains(metadata, []byte(state.IdentityPrefix)) && !bytes.Contains(metadata, []byte(`\`)) {
		return nil, false
	}
	var m map[string]json.RawMessage
	err := json.Unmarshal(metadata, &m) // callers have checked that metadata is an object
	return m, err == nil && m != nil
}

func encodeString(s string) json.RawMessage { return encodeJSON(s) }

func encodeJSON(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false) // don't change the values
	_ = e.Encode(v)        // can't fail for strings and decoded JSON
	return bytes.TrimSpace(b.Bytes())
}

func onLostHint() string { return "must be " + choice.Or(definition.OnLostNames()) }

// readOnLostPolicy returns the policy from the metadata m of a run. It applies if the run has a HARD pin and loses the
// worker that it is pinned to. Errors use field as the name of the metadata.
func readOnLostPolicy(field string, m map[string]json.RawMessage) (limpetv1.OnLost, error) {
	raw, ok := m[limpetv1.MetadataOnLost]
	if !ok {
		return limpetv1.OnLost_ON_LOST_UNSET, nil
	}
	text := string(raw)
	_ = json.Unmarshal(raw, &text) // text stays as it is if the value is no string, which is refused below
	policy, ok := definition.ParseOnLost(text)
	if !ok {
		return limpetv1.OnLost_ON_LOST_UNSET, input.Invalid(field+"."+limpetv1.MetadataOnLost, text, onLostHint(), "omit it to use the setting of the workflow")
	}
	return limpetv1.OnLost(policy), nil
}

// ParseOnLost parses a policy for runs that lose their worker. Errors use field as the name of the text.
func ParseOnLost(field, text string) (limpetv1.OnLost, error) {
	o, ok := definition.ParseOnLost(text)
	if !ok {
		return limpetv1.OnLost_ON_LOST_UNSET, input.Invalid(field, text, onLostHint(), "")
	}
	return limpetv1.OnLost(o), nil
}
