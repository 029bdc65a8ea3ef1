package class

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// A call of a method is a run of the workflow CLASS.METHOD. Its input is {"key": KEY, "input": ARGUMENT}, and its output is
// {"output": RESULT}. Both can have the member "hints", which only the libraries read. For callers, every workflow with a
// [state.CallableMethod] counts as a method.

// maxNamesInHint limits how many methods an error lists.
const maxNamesInHint = 20

// MethodOf returns the name of a run's method in lower case. It returns false if the run is not the call of a method.
func MethodOf(view state.View, run *state.Run) (string, bool) {
	v, ok := view.Version(run.Version)
	if !ok || !v.IsCallable() {
		return "", false
	}
	return strings.CutPrefix(strings.ToLower(v.Name), strings.ToLower(v.KeySpace)+".") // lower case can change the length of the space
}

// CheckMethodCall returns an error if one of the names in the call of a method is invalid.
func CheckMethodCall(class, key, method string) error {
	return cmp.Or(input.Name("class", class), input.Text("key", key, definition.MaxStickyKeyBytes), input.Name("method", method))
}

// MethodInput returns the input of the run for a call of a method. If argument is empty, the method can use its default value.
// Errors use field as the name of the argument.
func MethodInput(field, key string, argument []byte) ([]byte, error) {
	quoted, err := json.Marshal(key)
	if err != nil {
		return nil, err
	}
	if len(bytes.TrimSpace(argument)) == 0 {
		return slices.Concat([]byte(`{"key":`), quoted, []byte("}")), nil
	}
	if argument, err = input.JSON(field, argument); err != nil {
		return nil, err
	}
	if number := expression.FindOversizedNumber(argument); number != "" { // the trigger would blame the sticky key
		return nil, input.Invalid(field, number, "has a number that is too large for a 64-bit float", "send it as a text")
	}
	return slices.Concat([]byte(`{"key":`), quoted, []byte(`,"input":`), argument, []byte("}")), nil
}

// FindMethod returns the workflow of a method, and the view that it has searched. The workflow is nil if there is no such method.
func FindMethod(ctx context.Context, d *call.Cluster, t state.TenantID, class, method string) (state.View, *state.Workflow, error) {
	view, found, ok, err := call.Find(ctx, d, func(v state.View) (*state.Workflow, bool) {
		w, ok := v.Workflow(t, class+"."+method)
		return w, ok && v.MustVersion(w.Latest).IsCallable()
	})
	if !ok {
		return view, nil, err
	}
	return view, found, nil
}

// UnknownMethodError returns the error for a method that [FindMethod] has not found. It lists the methods of the class.
func UnknownMethodError(ctx context.Context, view state.View, tenant state.TenantID, class, method string) error {
	if err := cpubudget.Acquire(ctx); err != nil { // the search for a hint reads all workflows
		return err
	}
	var classes, methods []string
	hasPorts := false
	for w := range view.Workflows(tenant) {
		v := view.MustVersion(w.Latest)
		name, ok := v.CallableMethod()
		if !ok {
			continue
		}
		classes = append(classes, v.KeySpace)
		switch {
		case !strings.EqualFold(v.KeySpace, class):
		case name == limpetv1.LoadMethod:
			hasPorts = true
		case !v.TimerOnly && len(methods) < maxNamesInHint:
			methods = append(methods, name)
		}
	}
	if len(methods) == 0 && hasPorts {
		return apierror.NotFound("method", method, "the class has only ports, and no method to call", "send requests to /api/v1/port/CLASS/KEY/PORT/")
	}
	if len(methods) == 0 {
		return apierror.NotFound("class", class, "no class with this name is registered", HintForUnknownName(class, classes))
	}
	slices.Sort(methods)
	return apierror.NotFound("method", method, "the class has no such method", "use one of: "+strings.Join(methods, ", "))
}

// HintForUnknownName returns the advice for the name of a workflow or a class that is not among the known names.
func HintForUnknownName(name string, known []string) string {
	if near := input.Closest(name, known); near != "" {
		return "did you mean " + strconv.Quote(near) + "?"
	}
	return "start a worker that registers it, or check the name and its namespace"
}

// InstanceOf identifies the instance that the latest attempt of a call has met, and reports whether no call had completed on
// it before. Each instance has a fence of its own. The ID is empty for other runs, and if no worker has got the call.
func InstanceOf(view state.View, run *state.Run) (id string, isNew bool) {
	v, hasVersion := view.Version(run.Version)
	if !hasVersion || !v.IsMethod() || !view.Has(feature.NewInstances) {
		return "", false
	}
	t, ok := view.TaskRun(run.Tasks[0])
	if !ok || t.Fence == 0 {
		return "", false
	}
	return strconv.FormatInt(t.Fence, 10), t.HasNewFence
}

// MethodResult returns RESULT for the output {"output": RESULT}. A workflow that only looks like a method keeps its output.
func MethodResult(output json.RawMessage) json.RawMessage {
	if rest, ok := bytes.CutPrefix(output, []byte(`{"output":`)); ok {
		if result, ok := bytes.CutSuffix(rest, []byte("}")); ok && json.Valid(result) { // so no other member follows
			return result
		}
	}
	var members map[string]json.RawMessage
	if json.Unmarshal(output, &members) != nil {
		return output
	}
	result := members["output"]
	hasOnlyResult := result != nil && len(members) == 1
	hasResultAndHints := result != nil && len(members) == 2 && members["hints"] != nil
	if len(members) == 0 || hasOnlyResult || hasResultAndHints {
		return result
	}
	return output
}

// KeyOfInput returns the key in the input of a method's run. A key that is no string is returned as JSON.
func KeyOfInput(text string) (key string) {
	var members map[string]json.RawMessage
	_ = json.Unmarshal([]byte(text), &members) // the trigger refuses an invalid input
	if json.Unmarshal(members["key"], &key) != nil {
		return input.Shorten(string(members["key"]))
	}
	return key
}
