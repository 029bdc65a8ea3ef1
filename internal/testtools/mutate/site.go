package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"

	"golang.org/x/tools/go/packages"
)

// site is a change that the command tries at one position in the code.
type site struct {
	id   int
	file string // relative path
	line int
	fn   string // name of the function
	what string // description such as "< for <=" or "without this statement"
	text string // the changed source code in one line
	// before and after are inserted around the source code between from and to.
	from, to      int
	before, after string
}

// siteFinder collects the changes that the command tries in one file.
type siteFinder struct {
	pkg    *packages.Package
	source []byte
	file   string
	fn     string
	sites  []site
}

// unchangedCalls matches calls that the command does not change: log lines, for example, do not affect the results of
// the program, and without a call of Unlock the tests would hang.
var unchangedCalls = regexp.MustCompile(`(?i)(log|logger)\.(trace|debug|info|warn|error)\(|^invariant\.|^panic\(|\.Unlock\(|\.RUnlock\(`)

// sitesOf returns all changes that the command can try in a file, in the order of their positions.
func sitesOf(pkg *packages.Package, file *ast.File, name string, source []byte) []site {
	f := &siteFinder{pkg: pkg, source: source, file: name}
	for _, decl := range file.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || fn.Body == nil || fn.Name.Name == "init" || fn.Name.Name == "String" {
			continue
		}
		f.fn = fn.Name.Name
		ast.Inspect(fn.Body, f.visit)
	}
	return f.sites
}

func (f *siteFinder) visit(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		f.addOperatorChanges(n)
	case *ast.BlockStmt:
		f.addStatementChanges(n.List)
	case *ast.CaseClause:
		f.addStatementChanges(n.Body)
	case *ast.CommClause:
		f.addStatementChanges(n.Body)
	case *ast.ReturnStmt:
		f.addBooleanChanges(n.Results)
	case *ast.AssignStmt:
		f.addBooleanChanges(n.Rhs)
	case *ast.CallExpr:
		f.addBooleanChanges(n.Args)
	case *ast.KeyValueExpr:
		f.addBooleanChanges([]ast.Expr{n.Value})
	}
	return true
}

func (f *siteFinder) offset(p token.Pos) int { return f.pkg.Fset.Position(p).Offset }

func (f *siteFinder) text(n ast.Node) string {
	return string(f.source[f.offset(n.Pos()):f.offset(n.End())])
}

// idPlaceholder is a placeholder in the fields before and after. It stands for the number of the change.
const idPlaceholder = "\x00"

// add records a change of a node in the syntax tree. The texts before and after are inserted around the source code of
// the node.
func (f *siteFinder) add(n ast.Node, what, before, after string) {
	text := []rune(regexp.MustCompile(`\s+`).ReplaceAllString(f.text(n), " "))
	f.sites = append(f.sites, site{
		file: f.file, line: f.pkg.Fset.Position(n.Pos()).Line, fn: f.fn, what: what, text: string(text[:min(len(text), 90)]),
		from: f.offset(n.Pos()), to: f.offset(n.End()), before: before, after: after,
	})
}

// similarComparisons returns the comparisons that could be confused with op.
func similarComparisons(op token.Token) []token.Token {
	return map[token.Token][]token.Token{
		token.LSS: {token.LEQ, token.GEQ}, token.LEQ: {token.LSS, token.GTR},
		token.GTR: {token.GEQ, token.LEQ}, token.GEQ: {token.GTR, token.LSS},
		token.EQL: {token.NEQ}, token.NEQ: {token.EQL},
	}[op]
}

// replacement returns the arithmetic operator that replaces op.
func replacement(op token.Token) (token.Token, bool) {
	other, ok := map[token.Token]token.Token{token.ADD: token.SUB, token.SUB: token.ADD, token.MUL: token.ADD, token.QUO: token.MUL}[op]
	return other, ok
}

func (f *siteFinder) addOperatorChanges(n *ast.BinaryExpr) {
	kind, ok := f.pkg.TypesInfo.Types[n]
	if !ok || kind.Value != nil {
		return // a constant expression must stay constant
	}
	left, right := f.text(n.X), f.text(n.Y)
	for _, other := range similarComparisons(n.Op) {
		f.add(n, fmt.Sprintf("%s for %s", other, n.Op),
			"(mutated("+idPlaceholder+") && ("+left+" "+other.String()+" "+right+") || !mutated("+idPlaceholder+") && (", "))")
	}
	switch n.Op {
	case token.LAND:
		f.add(n.X, "without this condition", "(mutated("+idPlaceholder+") || (", "))")
		f.add(n.Y, "without this condition", "(mutated("+idPlaceholder+") || (", "))")
	case token.LOR:
		f.add(n.X, "without this condition", "(!mutated("+idPlaceholder+") && (", "))")
		f.add(n.Y, "without this condition", "(!mutated("+idPlaceholder+") && (", "))")
	}
	basic, ok := kind.Type.Underlying().(*types.Basic)
	if other, sum := replacement(n.Op); sum && ok && basic.Info()&types.IsNumeric != 0 && !f.containsCall(n) {
		f.add(n, fmt.Sprintf("%s for %s", other, n.Op), "mutatedValue("+idPlaceholder+", "+left+" "+other.String()+" "+right+", ", ")")
	}
}

// containsCall reports whether an expression calls a function. Changed arithmetic expressions are
// evaluated in both forms, so the function would run twice.
func (f *siteFinder) containsCall(n ast.Expr) (found bool) {
	ast.Inspect(n, func(n ast.Node) bool {
		if c, ok := n.(*ast.CallExpr); ok {
			fun := f.pkg.TypesInfo.Types[c.Fun]
			isFunction := !fun.IsType() && !fun.IsBuiltin()
			found = found || isFunction
		}
		return !found
	})
	return found
}

// addStatementChanges adds a change for each statement without which the code still compiles. The change leaves out the
// statement.
func (f *siteFinder) addStatementChanges(list []ast.Stmt) {
	for _, s := range list {
		leave := false
		switch s := s.(type) {
		case *ast.ExprStmt, *ast.IncDecStmt:
			leave = !unchangedCalls.MatchString(f.text(s))
		case *ast.AssignStmt:
			leave = s.Tok != token.DEFINE && !slices.ContainsFunc(s.Lhs, isBlank)
		case *ast.BranchStmt:
			leave = s.Tok == token.CONTINUE
		case *ast.ReturnStmt:
			leave = len(s.Results) == 0
		}
		if leave {
			f.add(s, "without this statement", "if !mutated("+idPlaceholder+") { ", " }")
		}
	}
}

func isBlank(e ast.Expr) bool {
	name, ok := e.(*ast.Ident)
	return ok && name.Name == "_"
}

// addBooleanChanges adds a change for each constant true or false.
func (f *siteFinder) addBooleanChanges(list []ast.Expr) {
	for _, e := range list {
		if name, ok := e.(*ast.Ident); ok && (name.Name == "true" || name.Name == "false") {
			f.add(name, "its opposite", "(mutated("+idPlaceholder+") != ", ")")
		}
	}
}
