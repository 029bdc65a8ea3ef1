package request_test

import (
	"encoding/json"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/request"
)

func TestMetadata(t *testing.T) {
	for _, c := range []struct {
		name, in, out string
		onLost        limpetv1.OnLost
		refused       string
	}{
		{"no metadata", "", "", 0, ""},
		{"metadata without special keys stays unchanged", `{ "n": 12345678901234567890, "b":"<&>" }`, `{ "n": 12345678901234567890, "b":"<&>" }`, 0, ""},
		{"numbers beside a reserved key", `{"n":12345678901234567890,"b":"<&>","hatchet__x":1}`, `{"b":"<&>","n":12345678901234567890}`, 0, ""},
		{"only reserved keys", `{"hatchet__event_id":"x"}`, "", 0, ""},
		{"a reserved key with an escaped letter", `{"hatchet\u005f_event_id":"x","a":1}`, `{"a":1}`, 0, ""},
		{"the ids that SDKs set", `{"hatchet__source_step_run_id":"x"}`, `{"hatchet__source_step_run_id":"x"}`, 0, ""},
		{"reserved words in a value", `{"a":"hatchet__event_id"}`, `{"a":"hatchet__event_id"}`, 0, ""},
		{"on_lost", `{"limpet.on_lost":"fail"}`, `{"limpet.on_lost":"fail"}`, limpetv1.OnLost_ON_LOST_FAIL, ""},
		{"on_lost with an escaped letter", `{"limpet\u002eon_lost":"fail"}`, `{"limpet\u002eon_lost":"fail"}`, limpetv1.OnLost_ON_LOST_FAIL, ""},
		{"invalid on_lost", `{"limpet.on_lost":7}`, "", 0, "meta.limpet.on_lost"},
		{"an unknown key that begins with limpet.", `{"limpet.identity":"x"}`, `{"limpet.identity":"x"}`, 0, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			out, onLost, err := request.Metadata("meta", []byte(c.in))
			if c.refused != "" {
				if err == nil || !strings.Contains(err.Error(), c.refused) {
					t.Errorf("got error %v, want one that contains %q", err, c.refused)
				}
				return
			}
			if err != nil || string(out) != c.out || onLost != c.onLost {
				t.Errorf("got metadata %s, on_lost %v, error %v; want metadata %s, on_lost %v", out, onLost, err, c.out, c.onLost)
			}
		})
	}
}

func FuzzMetadataHasNoReservedKey(f *testing.F) {
	f.Add([]byte(`{"hatchet__event_id":"x","a":{"hatchet__b":1}}`))
	f.Add([]byte(`{"\u0068atchet__event_id":"x"}`))
	f.Fuzz(func(t *testing.T, in []byte) {
		var before, after map[string]json.RawMessage
		if json.Unmarshal(in, &before) != nil {
			return // nothing to check, because such metadata is refused elsewhere
		}
		out, _, err := request.Metadata("meta", in)
		if err != nil || len(out) == 0 {
			return
		}
		if err := json.Unmarshal(out, &after); err != nil {
			t.Fatalf("Metadata(%q) = %q, which is not an object: %v", in, out, err)
		}
		for k := range after {
			if strings.HasPrefix(k, "hatchet__") && !strings.HasPrefix(k, "hatchet__source_") {
				t.Errorf("Metadata(%q) keeps the reserved key %q", in, k)
			}
		}
	})
}
