package taskevent

import "github.com/limpet-dev/limpet/fsm/cause"

// IsRefusedClaim reports whether the event ends an attempt whose worker had too little room for its key. The method has not begun,
// so this is neither a failure nor a restart.
func (e Event) IsRefusedClaim() bool { return e.Kind == Reassigned && e.Cause == cause.NoRoom }

// HasRestart reports whether one of the attempts from first up to, but not including, current has ended by anything other than a refused
// claim. An attempt whose end is omitted from the list counts as a restart.
func (l List) HasRestart(first, current int32) bool {
	restarts := current - first
	for i := 0; i < len(l) && restarts > 0; i++ {
		if e := &l[i]; e.IsRefusedClaim() && e.Attempt >= first && e.Attempt < current {
			restarts--
		}
	}
	return restarts > 0
}
