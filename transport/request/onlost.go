package request

import (
	"encoding/json"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/internal/choice"
	"github.com/limpet-dev/limpet/internal/input"
)

func onLostHint() string { return "must be " + choice.Or(definition.OnLostNames()) }

// readOnLostPolicy returns the policy from the metadata m of a run. It applies if the run has a HARD pin and loses the
// worker that it is pinned to. Errors use field as the name of the metadata.
func readOnLostPolicy(field string, m map[string]json.RawMessage) (limpetv1.OnLost, error) {
	raw, ok := m[limpetv1.MetadataOnLost]
	if !ok {
		return limpetv1.OnLost_ON_LOST_UNSET, nil
	}
	var text string
	_ = json.Unmarshal(raw, &text) // text stays empty if the value is no string, which is refused below
	policy, ok := definition.ParseOnLost(text)
	if !ok {
		return limpetv1.OnLost_ON_LOST_UNSET, input.Invalid(field+"."+limpetv1.MetadataOnLost, string(raw), onLostHint(), "omit it to use the setting of the workflow")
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
