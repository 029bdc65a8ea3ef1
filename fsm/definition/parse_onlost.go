package definition

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/choice"
)

// OnLost is what happens to a run that is pinned HARD when its worker can't continue it, usually because the worker's
// lease is lost.
type OnLost uint8

// Policies for lost workers. They have the numbers of limpetv1.OnLost.
const (
	// OnLostUnset means that the run has no policy of its own, so the policy of its workflow applies. If neither has
	// one, the run waits.
	OnLostUnset OnLost = iota
	// OnLostWait lets the run wait for its worker until its schedule timeout.
	OnLostWait
	// OnLostFail fails the waiting tasks of the run at once.
	OnLostFail
	// OnLostRepin releases the pin. The next assignment pins the run to another worker.
	OnLostRepin
	// OnLostRestart runs all tasks of the run again on another worker, so that they create the state of the lost worker
	// again. Since level 6.
	OnLostRestart
)

// onLostNames contains the names of the policies from OnLostWait on. Audit records in the state contain these names.
var onLostNames = choice.Lower(choice.EnumNames(limpetv1.OnLost_name)) //nolint:gochecknoglobals // it is never changed

// OnLostNames returns the names of all policies, such as "wait". The policy with the number 1 comes first.
func OnLostNames() []string { return slices.Clone(onLostNames) }

// String returns the name of the policy, or an empty string for OnLostUnset and unknown numbers.
func (o OnLost) String() string {
	if o == OnLostUnset || int(o) > len(onLostNames) {
		return ""
	}
	return onLostNames[o-1]
}

// ParseOnLost parses the name of a policy in any case. For any other text, ok is false.
func ParseOnLost(text string) (o OnLost, ok bool) {
	for _, name := range onLostNames {
		o++
		if strings.EqualFold(text, name) {
			return o, true
		}
	}
	return OnLostUnset, false
}
