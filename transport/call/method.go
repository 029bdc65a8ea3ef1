package call

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
)

// IsMethod reports whether a version of a workflow is a method of a stateful class. Unlike
// [state.Version.IsMethod], it ignores case and the name of the task, so callers also reach workflows that were written by hand.
func IsMethod(v *state.Version) bool {
	return v.KeyExpression == state.MethodKeyExpression && len(v.Tasks) == 1 && strings.HasPrefix(strings.ToLower(v.Name), strings.ToLower(v.KeySpace)+".")
}

// MethodOf returns the name of a run's method in lower case. It returns false if the run is not the call of a method.
func MethodOf(view state.View, run *state.Run) (string, bool) {
	v, ok := view.Version(run.Version)
	if !ok || !IsMethod(v) {
		return "", false
	}
	return strings.CutPrefix(strings.ToLower(v.Name), strings.ToLower(v.KeySpace)+".")
}
