package limpetv1

import (
	"strconv"
	"strings"
)

// outerStepEnd ends each prefix in the name of an inner step. No release allows it in a name that a program chooses.
const outerStepEnd = "\x00"

// InnerStepName returns the [MethodStep.Name] of the step name that the function of the step outer takes. outer.Name can belong
// to an inner step too.
func InnerStepName(outer *StepName, name string) string {
	own := strings.LastIndex(outer.GetName(), outerStepEnd) + 1
	return outer.GetName()[:own] + strconv.Itoa(int(outer.GetCount())) + ":" + outer.GetName()[own:] + outerStepEnd + name
}

// SplitStepName returns the outer steps in a [MethodStep.Name], the outermost first and each as COUNT:NAME, and the step's own name.
func SplitStepName(name string) (outer []string, own string) {
	parts := strings.Split(name, outerStepEnd)
	return parts[:len(parts)-1], parts[len(parts)-1]
}

// JoinStepName is the reverse of [SplitStepName].
func JoinStepName(outer []string, own string) string {
	return strings.Join(append(outer[:len(outer):len(outer)], own), outerStepEnd)
}
