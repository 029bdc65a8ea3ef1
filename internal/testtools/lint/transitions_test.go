package lint

import (
	"go/ast"
	"path"
	"slices"
	"testing"
)

// transitionFile is the only file with rules that can change task runs, runs and pins from one state to another. Its
// functions know the follow-ups of each change.
const transitionFile = "fsm/transition.go"

// transitionCalls contains the methods that are only a part of a transition.
var transitionCalls = []string{"SetPin", "UpdateUsedSlots", "NextAttempt", "endAttempt", "releaseSlots"}

// limiterInputs contains the methods of the limiter that other files can call. They pass on the limiter's own timers and
// the answers to its own questions.
var limiterInputs = []string{"BatchTimerFired", "RateTimerFired", "KeyEvaluated"}

func TestTransitionsAreInOneFile(t *testing.T) {
	for _, s := range sources(t) {
		if dir := path.Dir(s.rel); (dir == "fsm" || dir == "fsm/limits") && s.rel != transitionFile {
			for _, f := range findTransitions(s) {
				t.Error(f)
			}
		}
	}
}

func TestTransitionRuleFindsMistakes(t *testing.T) {
	const testFile = "testdata/transitions/rule.go"
	s, err := parseSource(testFile, "fsm/rule.go")
	if err != nil {
		t.Fatal(err)
	}
	compareWithComments(t, findTransitions(s), testFile)
}

// findTransitions returns the statements of a file that belong into transitionFile.
func findTransitions(s source) (out []finding) {
	report := func(at ast.Node, what string) {
		out = append(out, finding{s.at(at.Pos()), what + " here: call a transition in " + transitionFile})
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			if slices.ContainsFunc(n.Lhs, func(e ast.Expr) bool { return selects(e, "Status") }) {
				report(n, "a status is changed")
			}
		case *ast.CompositeLit:
			if selects(n.Type, "TaskRun") && slices.ContainsFunc(n.Elts, setsStatus) {
				report(n, "a task run with a status is created")
			}
		case *ast.SelectorExpr:
			name := n.Sel.Name
			if tellsLimiter := selects(n.X, "limits") && !slices.Contains(limiterInputs, name); slices.Contains(transitionCalls, name) || tellsLimiter {
				report(n, name+" is used")
			}
		}
		return true
	})
	return out
}

// setsStatus reports whether an element of a composite literal has the form Status: x.
func setsStatus(element ast.Expr) bool {
	pair, ok := element.(*ast.KeyValueExpr)
	if !ok {
		return false
	}
	key, ok := pair.Key.(*ast.Ident)
	return ok && key.Name == "Status"
}

// selects reports whether e has the form x.name.
func selects(e ast.Expr, name string) bool {
	selector, ok := e.(*ast.SelectorExpr)
	return ok && selector.Sel.Name == name
}
