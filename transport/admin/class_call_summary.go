package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

// These constants limit a [limpetv1.CallSummary], so that a list of calls stays small although each argument can have megabytes.
const (
	maxSummaryStepNames     = 5
	maxSummaryStringLength  = 200 // in characters
	maxSummaryArgumentBytes = 2000
)

// addCallSummary adds the summary to the description of a run in v, if the run calls a method.
func addCallSummary(ctx context.Context, v state.View, info *limpetv1.RunInfo) error {
	if info.GetCall().GetMethod() == "" {
		return nil
	}
	r := v.MustRun(state.RunID(info.GetId()))
	t := v.MustTaskRun(r.Tasks[0])
	out := &limpetv1.CallSummary{IsUnrecorded: r.Unrecorded, Attempts: t.Attempt, Steps: v.CountMethodSteps(t.ID), StepNames: countStepsByName(v, t.ID)}
	if t.AssignedWall != 0 {
		out.Attempts++
	}
	// An unrecorded call has its input while it is in memory, but a list must not spread it.
	if !r.Unrecorded {
		out.Argument, out.IsArgumentCut = abridgeArgument(r.Input)
	}
	info.Call.Summary = out
	return cpubudget.Yield(ctx)
}

func countStepsByName(v state.View, t state.TaskRunID) (out []*limpetv1.StepCount) {
	for x := range v.MethodSteps(t, 0) {
		_, name := limpetv1.SplitStepName(x.Name)
		if i := slices.IndexFunc(out, func(c *limpetv1.StepCount) bool { return c.GetName() == name }); i >= 0 {
			out[i].Steps++
		} else if len(out) < maxSummaryStepNames {
			out = append(out, &limpetv1.StepCount{Name: name, Steps: 1})
		}
	}
	return out
}

// abridgeArgument returns the start of the argument in the input of a call, or "" if the input has none. isCut is true if it has
// left out items or members.
//
// It shortens each string instead of cutting the whole text. So the result is still JSON, and the words of a chat message survive
// an image before them.
func abridgeArgument(input []byte) (argument string, isCut bool) {
	a := abridger{in: json.NewDecoder(bytes.NewReader(input))}
	a.in.UseNumber()
	if opening, _ := a.in.Token(); opening != json.Delim('{') {
		return "", false
	}
	for a.in.More() {
		if name, _ := a.in.Token(); name == "input" {
			a.copyValue()
			return string(a.out), a.isCut
		}
		if a.in.Decode(new(json.RawMessage)) != nil {
			break
		}
	}
	return "", false
}

// abridger copies the start of a JSON value. After isCut is set, it reads nothing more, and only closes the open brackets.
type abridger struct {
	in    *json.Decoder
	out   []byte
	isCut bool
}

func (a *abridger) copyValue() {
	token, err := a.in.Token()
	a.isCut = err != nil
	switch x := token.(type) {
	case json.Delim:
		a.copyContainer(x == '{')
		return
	case string:
		token = shortenString(x)
	case json.Number:
		if len(x) > maxSummaryStringLength {
			token = shortenString(x.String())
		}
	}
	text, _ := json.Marshal(token) //nolint:errchkjson // a decoded token can be encoded
	a.out = append(a.out, text...)
}

// copyContainer copies a list or an object whose opening bracket has been read.
func (a *abridger) copyContainer(isObject bool) {
	brackets := "[]"
	if isObject {
		brackets = "{}"
	}
	a.out = append(a.out, brackets[0])
	for n := 0; !a.isCut && a.in.More(); n++ {
		if a.isCut = len(a.out) >= maxSummaryArgumentBytes; a.isCut {
			break
		}
		if n > 0 {
			a.out = append(a.out, ',')
		}
		if isObject {
			a.copyValue()
			a.out = append(a.out, ':')
		}
		a.copyValue()
	}
	if !a.isCut {
		_, _ = a.in.Token() // the closing bracket
	}
	a.out = append(a.out, brackets[1])
}

func shortenString(s string) string {
	if start := fmt.Sprintf("%.*s", maxSummaryStringLength, s); len(start) < len(s) {
		return start + "…"
	}
	return s
}
