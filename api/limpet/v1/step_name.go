package limpetv1

import (
	"slices"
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
	return strings.Join(append(slices.Clip(outer), own), outerStepEnd)
}

// IsInnerStep reports whether a [MethodStep.Name] has outer steps.
func IsInnerStep(name string) bool { return strings.Contains(name, outerStepEnd) }

// StepTitle returns a [MethodStep.Name] for people. The step pay in the second step tool is "tool #2 > pay".
func StepTitle(name string) string {
	outer, own := SplitStepName(name)
	var title strings.Builder
	for _, step := range outer {
		count, outerName, _ := strings.Cut(step, ":")
		if title.WriteString(outerName); count != "1" {
			title.WriteString(" #" + count)
		}
		title.WriteString(" > ")
	}
	return title.String() + own
}
