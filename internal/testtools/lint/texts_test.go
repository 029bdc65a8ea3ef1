package lint

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// checkedDirs contains the directories whose code must not depend on the content of texts for
// people. Otherwise, a better text could change the behaviour, and so could users who can write
// such a text. Use codes instead.
var checkedDirs = []string{"fsm", "scheduler", "cluster", "transport", "faults"}

// textNames contains the names of fields, variables and methods that contain or return texts for people, in lower case.
var textNames = []string{"reason", "error", "message", "errortext", "because"}

// textFunctions contains the functions of the packages strings and bytes that examine a text.
var textFunctions = []string{
	"HasPrefix", "HasSuffix", "Contains", "ContainsAny", "Index", "LastIndex", "EqualFold", "Cut", "CutPrefix", "CutSuffix", "Compare", "Count",
}

// filesThatExamineTexts contains files that can examine texts: the searches in logs and errors, the frozen rules of an old release,
// a client, which finds the code of an error only at the start of its message, and a helper of tests, which looks for
// names and values in messages.
var filesThatExamineTexts = []string{"transport/rest/logs.go", "transport/runfilter/failure.go", "fsm/format1/workers.go", "faults/lab/sdks.go", "transport/transporttest/status.go"}

func TestCodeDoesNotDependOnTextsForPeople(t *testing.T) {
	all := sources(t)
	sentences := sentenceConstants(all)
	for _, s := range all {
		if slices.Contains(filesThatExamineTexts, s.rel) || !slices.ContainsFunc(checkedDirs, func(dir string) bool { return isWithin(s.rel, dir) }) {
			continue
		}
		for _, f := range checkTexts(s, sentences) {
			t.Error(f)
		}
	}
}

func TestTextsRuleFindsMistakes(t *testing.T) {
	const testFile = "testdata/texts/branch.go"
	s, err := parseSource(testFile, testFile)
	if err != nil {
		t.Fatal(err)
	}
	compareWithComments(t, checkTexts(s, sentenceConstants([]source{s})), testFile)
}

// sentenceConstants returns the names of string constants that contain a space. Constants without a space may be codes.
func sentenceConstants(list []source) map[string]bool {
	out := map[string]bool{}
	for _, s := range list {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if spec, ok := n.(*ast.ValueSpec); ok {
				for i, v := range spec.Values {
					if l, ok := v.(*ast.BasicLit); ok && l.Kind == token.STRING && strings.Contains(l.Value, " ") && i < len(spec.Names) {
						out[spec.Names[i].Name] = true
					}
				}
			}
			return true
		})
	}
	return out
}

// checkTexts returns the places at which a file examines a text for people. Code may check whether such a text is
// empty.
func checkTexts(s source, sentences map[string]bool) (out []finding) {
	report := func(at ast.Node, name string) {
		out = append(out, finding{s.at(at.Pos()), "examines the text of " + name + ": use a code instead"})
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			f, ok := n.Fun.(*ast.SelectorExpr)
			if !ok || !slices.Contains(textFunctions, f.Sel.Name) {
				return true
			}
			if p, ok := f.X.(*ast.Ident); !ok || (p.Name != "strings" && p.Name != "bytes") {
				return true
			}
			for _, arg := range n.Args {
				if name := textName(arg); name != "" {
					report(n, name)
					break
				}
			}
		case *ast.BinaryExpr:
			if n.Op != token.EQL && n.Op != token.NEQ {
				return true
			}
			if name := textName(n.X); name != "" && isTextForPeople(n.Y, sentences) {
				report(n, name)
			} else if name := textName(n.Y); name != "" && isTextForPeople(n.X, sentences) {
				report(n, name)
			}
		case *ast.SwitchStmt:
			name := textName(n.Tag)
			for _, c := range n.Body.List {
				if c, ok := c.(*ast.CaseClause); ok && name != "" && slices.ContainsFunc(c.List, func(e ast.Expr) bool { return isTextForPeople(e, sentences) }) {
					report(n, name)
					break
				}
			}
		}
		return true
	})
	return out
}

// isTextForPeople reports whether e is a non-empty string literal, a name in sentences, or a call that returns a
// message for users.
func isTextForPeople(e ast.Expr, sentences map[string]bool) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.BasicLit:
		return e.Kind == token.STRING && len(e.Value) > len(`""`)
	case *ast.Ident:
		return sentences[e.Name]
	case *ast.SelectorExpr:
		return sentences[e.Sel.Name]
	case *ast.CallExpr:
		return textName(e) != ""
	}
	return false
}

// textName returns the name of an expression that is a text for people, or "".
func textName(e ast.Expr) string {
	name := ""
	switch e := e.(type) {
	case *ast.ParenExpr:
		return textName(e.X)
	case *ast.Ident:
		name = e.Name
	case *ast.SelectorExpr:
		name = e.Sel.Name
	case *ast.CallExpr:
		if conversion, ok := e.Fun.(*ast.Ident); ok && conversion.Name == "string" && len(e.Args) == 1 {
			return textName(e.Args[0])
		}
		if f, ok := e.Fun.(*ast.SelectorExpr); ok {
			if p, ok := f.X.(*ast.Ident); ok && p.Name == "strings" && len(e.Args) > 0 {
				return textName(e.Args[0]) // for example, a conversion to lower case
			}
			name = f.Sel.Name
		}
	}
	if slices.Contains(textNames, strings.ToLower(strings.TrimPrefix(name, "Get"))) {
		return name
	}
	return ""
}
