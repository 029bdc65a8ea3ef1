package output

import (
	"cmp"
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// ReasonWord returns the name of a reason for a column, as one word. This is the label if there is one, and otherwise the code.
func ReasonWord(code, label string) string {
	return cmp.Or(strings.ToLower(strings.ReplaceAll(label, " ", "-")), code, "-")
}

// WaitsFor returns the reason why a run waits as one word, or "-" if it doesn't wait.
func WaitsFor(r *limpetv1.RunInfo) string {
	if r.GetWaitsBehind() != "" {
		return "turn-behind:" + r.GetWaitsBehind()
	}
	return ReasonWord(r.GetWaitsFor(), r.GetWaitsLabel())
}

// KeyRoom describes the room for the keys of a class in a few words, as in "chat 4/4, 2 waiting".
func KeyRoom(r *limpetv1.KeyRoom) string {
	text := fmt.Sprintf("%s %d/%d", r.GetSpace(), r.GetKeys(), r.GetMax())
	if r.GetIsUnlimited() {
		text = fmt.Sprintf("%s %d (no limit)", r.GetSpace(), r.GetKeys())
	}
	if r.GetIdle() > 0 {
		text += fmt.Sprintf(", %d idle", r.GetIdle())
	}
	if r.GetAway() > 0 {
		text += fmt.Sprintf(", %d away", r.GetAway())
	}
	if r.GetWaiting() > 0 {
		text += fmt.Sprintf(", %d waiting", r.GetWaiting())
	}
	return text
}

// IsCall reports whether an explanation is about the call of a method.
func IsCall(e *limpetv1.Explanation) bool { return e.GetMethod() != "" && e.GetKind() != "key" }

// ShortID returns the start of a run's ID: the time in milliseconds, and 12 more bits.
func ShortID(id string) string {
	const length = 18
	return id[:min(length, len(id))]
}

// RunStatus returns the status of a run for people, which is REFUSED instead of FAILED if its method has refused it.
func RunStatus(r *limpetv1.RunInfo) string {
	if r.GetRefusal() != "" {
		return "REFUSED"
	}
	return r.GetStatus()
}
