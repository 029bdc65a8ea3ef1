package lint

import (
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// pureImports contains the libraries that deterministic packages can import. These packages run on
// every node, and must have the same result everywhere, so they get times, ids and random values as
// input. A path that ends with "/..." includes its subpackages. The table of layers contains the
// packages of this repository that they can import.
var pureImports = map[string][]string{
	"fsm": {
		"bufio", "bytes", "cmp", "container/heap", "crypto/sha1", "crypto/sha256", "encoding/binary", "encoding/hex", "errors", "fmt", "hash", "hash/fnv", "io", "iter", "maps",
		"math", "math/bits", "regexp", "slices", "strconv", "strings", "time", "unicode/utf8",
		"google.golang.org/protobuf/...", "github.com/tidwall/btree", "github.com/cespare/xxhash/v2",
	},
	"scheduler": {
		"cmp", "container/heap", "errors", "fmt", "iter", "maps", "slices", "strconv", "strings", "time",
	},
}

// impureTimeFunctions contains the names in package time that read a clock, start a timer, or depend on the
// machine.
var impureTimeFunctions = []string{
	"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick", "Timer", "Ticker",
	"Local", "LoadLocation",
}

// unorderedMapFunctions contains the functions in package maps whose order is random.
var unorderedMapFunctions = []string{"Keys", "Values", "All", "DeleteFunc", "EqualFunc"}

// exceptionMark begins a comment that allows code which breaks a rule. The comment applies to its
// own line or, if the line contains no code, to the next line. A reason must follow the mark.
const exceptionMark = "//det:ok"

// If this test rejects code that is deterministic, add //det:ok and a reason to the line.
func TestPurePackagesAreDeterministic(t *testing.T) {
	list := goList(t, "-export", "-deps", "./...")
	imp := exportImporter(list)
	for _, p := range list {
		layer, _, _ := strings.Cut(p.rel(), "/")
		allowed, pure := pureImports[layer]
		if !pure || hasTestHelpers(p.rel()) || !strings.HasPrefix(p.ImportPath, module+"/") {
			continue
		}
		for _, name := range p.IgnoredGoFiles {
			if !strings.HasSuffix(name, "_test.go") {
				t.Errorf("%s/%s: hidden by a build constraint: pure packages are the same in every build", p.rel(), name)
			}
		}
		var files []string
		for _, name := range p.GoFiles {
			files = append(files, filepath.Join(root, filepath.FromSlash(p.rel()), name))
		}
		found, err := checkPurity(imp, p.ImportPath, allowed, files)
		if err != nil {
			t.Errorf("%s: %v", p.rel(), err)
		}
		for _, f := range found {
			f.pos.Filename = p.rel() + "/" + filepath.Base(f.pos.Filename)
			t.Error(f)
		}
	}
}

func TestPurityRulesFindMistakes(t *testing.T) {
	imp := exportImporter(goList(t, "-export", "-deps", "maps", "math", "math/rand", "slices", "strings", "sync/atomic", "time", "fmt", "cmp"))
	files, err := filepath.Glob("testdata/purity/*.go")
	if err != nil || len(files) == 0 {
		t.Fatal("no files in testdata/purity: ", err)
	}
	for _, f := range files {
		t.Run(filepath.Base(f), func(t *testing.T) {
			found, err := checkPurity(imp, "planted", pureImports["fsm"], []string{f})
			if err != nil {
				t.Fatal(err)
			}
			compareWithComments(t, found, f)
		})
	}
}

// exportImporter returns an importer that reads the compiled packages that `go list -export` has
// listed.
func exportImporter(list []pkg) types.Importer {
	exports := map[string]string{}
	for _, p := range list {
		exports[p.ImportPath] = p.Export
	}
	return importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		if exports[path] == "" {
			return nil, fmt.Errorf("package %q was not compiled", path)
		}
		return os.Open(exports[path])
	})
}

// checkPurity checks the types of a package, and returns the places in its files that break the
// rules for deterministic code.
func checkPurity(imp types.Importer, importPath string, allowed, paths []string) ([]finding, error) {
	fset := token.NewFileSet()
	var files []*ast.File
	for _, p := range paths {
		f, err := parser.ParseFile(fset, p, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		if !ast.IsGenerated(f) {
			files = append(files, f)
		}
	}
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{}, Defs: map[*ast.Ident]types.Object{}}
	conf := types.Config{Importer: imp}
	if _, err := conf.Check(importPath, fset, files, info); err != nil {
		return nil, fmt.Errorf("does not compile: %w", err)
	}
	var out []finding
	for _, f := range files {
		p := &purityChecker{fset: fset, info: info, allowedImports: allowed, orderIgnored: map[ast.Node]bool{}, seen: map[string]bool{}}
		p.findExceptions(f)
		p.checkImports(f)
		ast.Inspect(f, p.visit)
		p.checkExceptions()
		out = append(out, p.findings...)
	}
	return out, nil
}

// purityChecker contains the state of the check for one file.
type purityChecker struct {
	fset           *token.FileSet
	info           *types.Info
	allowedImports []string
	findings       []finding
	orderIgnored   map[ast.Node]bool // iterators whose order does not matter, because the call around them sorts or collects them
	seen           map[string]bool   // findings that were reported already: line number and text
	exceptions     []*exception
}

// exception is a comment that allows code which the rules would reject.
type exception struct {
	pos       token.Pos
	line      int
	onOwnLine bool
	isNeeded  bool
}

// checkImports reports imports that are not allowed.
func (p *purityChecker) checkImports(f *ast.File) {
	for _, spec := range f.Imports {
		got, _ := strconv.Unquote(spec.Path.Value)
		ok := strings.HasPrefix(got, module+"/") || slices.ContainsFunc(p.allowedImports, func(a string) bool {
			base, below := strings.CutSuffix(a, "/...")
			return got == base || (below && strings.HasPrefix(got, base+"/"))
		})
		if !ok {
			// Imports can't have exceptions.
			p.findings = append(p.findings, finding{p.fset.Position(spec.Pos()), fmt.Sprintf("import %q is not on the allow list of this package (no exceptions)", got)})
		}
		if spec.Name != nil && spec.Name.Name == "." {
			p.report(spec.Pos(), "dot import hides where names come from")
		}
	}
}

// visit reports the syntax node n if its code is not deterministic.
func (p *purityChecker) visit(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.GoStmt:
		p.report(n.Pos(), "goroutine")
	case *ast.SelectStmt:
		p.report(n.Pos(), "select")
	case *ast.SendStmt, *ast.ChanType:
		p.report(n.Pos(), "channel")
	case *ast.UnaryExpr:
		if n.Op == token.ARROW {
			p.report(n.Pos(), "channel")
		}
	case *ast.RangeStmt:
		p.checkRange(n)
	case *ast.CallExpr:
		// These calls sort or collect the elements of the iterator, so its order does not matter.
		// Store that before visit is called for the iterator.
		if name := p.qualifiedName(n.Fun); name == "slices.Sorted" || name == "maps.Collect" {
			for _, arg := range n.Args {
				if c, ok := ast.Unparen(arg).(*ast.CallExpr); ok {
					p.orderIgnored[c.Fun] = true
				}
			}
		}
	case *ast.SelectorExpr:
		p.checkSelector(n)
	case *ast.BasicLit:
		p.checkLiteral(n)
	case *ast.Ident:
		p.checkIdentifier(n)
	}
	if e, ok := n.(ast.Expr); ok && isFloat(p.info.TypeOf(e)) {
		p.report(n.Pos(), "float")
	}
	return true
}

func (p *purityChecker) checkRange(n *ast.RangeStmt) {
	t := p.info.TypeOf(n.X)
	if t == nil {
		return
	}
	switch coreType(t).(type) {
	case *types.Map:
		p.report(n.Pos(), "range over a map: its order differs from run to run")
	case *types.Chan:
		p.report(n.Pos(), "channel")
	}
}

func (p *purityChecker) checkSelector(n *ast.SelectorExpr) {
	name := p.qualifiedName(n)
	switch q, _, _ := strings.Cut(name, "."); {
	case q == "time" && slices.Contains(impureTimeFunctions, n.Sel.Name):
		p.report(n.Pos(), "clock: "+name+"; take the instant as a parameter")
	case q == "maps" && slices.Contains(unorderedMapFunctions, n.Sel.Name) && !p.orderIgnored[n]:
		p.report(n.Pos(), name+": its order differs from run to run; wrap it in slices.Sorted")
	}
}

func (p *purityChecker) checkLiteral(n *ast.BasicLit) {
	if n.Kind == token.FLOAT || n.Kind == token.IMAG {
		p.report(n.Pos(), "float")
	}
	if n.Kind == token.STRING && strings.Contains(n.Value, "%p") {
		p.report(n.Pos(), "%p: an address differs from node to node")
	}
}

func (p *purityChecker) checkIdentifier(n *ast.Ident) {
	obj := p.info.ObjectOf(n)
	switch o := obj.(type) {
	case *types.TypeName, *types.Var, *types.Const:
		if isFloat(o.Type()) {
			p.report(n.Pos(), "float")
		}
	}
}

// qualifiedName returns a name such as "time.Now" for a selector of an imported package, or "".
func (p *purityChecker) qualifiedName(e ast.Expr) string {
	if ix, ok := e.(*ast.IndexExpr); ok {
		e = ix.X
	}
	sel, ok := ast.Unparen(e).(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	id, ok := sel.X.(*ast.Ident)
	if !ok {
		return ""
	}
	name, ok := p.info.Uses[id].(*types.PkgName)
	if !ok {
		return ""
	}
	return name.Imported().Path() + "." + sel.Sel.Name
}

// report adds a finding, unless its line is an exception.
func (p *purityChecker) report(pos token.Pos, text string) {
	at := p.fset.Position(pos)
	for _, h := range p.exceptions {
		if isOnLineAbove := h.onOwnLine && h.line+1 == at.Line; h.line == at.Line || isOnLineAbove {
			h.isNeeded = true
			return
		}
	}
	key := fmt.Sprint(at.Line, text)
	if !p.seen[key] {
		p.seen[key] = true
		p.findings = append(p.findings, finding{at, text})
	}
}

// findExceptions collects the exceptions of a file.
func (p *purityChecker) findExceptions(f *ast.File) {
	code := map[int]bool{}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n.(type) {
		case nil, *ast.Comment, *ast.CommentGroup:
			return false
		}
		code[p.fset.Position(n.Pos()).Line] = true
		code[p.fset.Position(n.End()-1).Line] = true
		return true
	})
	for _, g := range f.Comments {
		for _, c := range g.List {
			reason, ok := strings.CutPrefix(c.Text, exceptionMark)
			if !ok {
				continue
			}
			reason, _, _ = strings.Cut(reason, "//")
			line := p.fset.Position(c.Pos()).Line
			if len(strings.Fields(reason)) < 2 {
				p.report(c.Pos(), exceptionMark+" without a reason")
				continue
			}
			p.exceptions = append(p.exceptions, &exception{pos: c.Pos(), line: line, onOwnLine: !code[line]})
		}
	}
}

// checkExceptions reports comments with an exceptionMark that no code needs.
func (p *purityChecker) checkExceptions() {
	for _, h := range p.exceptions {
		if !h.isNeeded {
			p.findings = append(p.findings, finding{p.fset.Position(h.pos), exceptionMark + " is not needed here"})
		}
	}
}

// isFloat reports whether the underlying type is a floating-point or complex number.
func isFloat(t types.Type) bool {
	if t == nil {
		return false
	}
	b, ok := t.Underlying().(*types.Basic)
	return ok && b.Info()&(types.IsFloat|types.IsComplex) != 0
}

// coreType returns the underlying type, or the underlying type of the first term of a type
// parameter.
func coreType(t types.Type) types.Type {
	tp, ok := types.Unalias(t).(*types.TypeParam)
	if !ok {
		return t.Underlying()
	}
	iface, _ := tp.Constraint().Underlying().(*types.Interface)
	if iface == nil || iface.NumEmbeddeds() == 0 {
		return t.Underlying()
	}
	if u, ok := iface.EmbeddedType(0).(*types.Union); ok {
		return u.Term(0).Type().Underlying()
	}
	return iface.EmbeddedType(0).Underlying()
}
