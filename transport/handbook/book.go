package handbook

import (
	"bytes"
	"io/fs"
	"path"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
	"github.com/yuin/goldmark/util"
)

const (
	// indexPage is the name of the page that lists all others.
	indexPage = "index"
)

// book contains the pages of the handbook, and their sections for the search.
type book struct {
	pages    map[string]renderedPage
	contents []linkGroup
	sections []section
	index    func() *searchIndex // built at the first search
}

// renderedPage is a page of the handbook as HTML.
type renderedPage struct {
	title string
	body  string // HTML; the library leaves out raw HTML in the Markdown
}

// linkGroup is a heading on the index page, with the links below it.
type linkGroup struct {
	Title string
	Links []link
}

type link struct{ Title, Page string }

// indexEntryPattern matches a list item or a table row of the index that begins with a link to a page.
var indexEntryPattern = regexp.MustCompile(`^(?:\*|\|) \[([^\]]+)\]\(([^)#]+)\.md\)`)

// readBook renders the Markdown files. It skips files that can't be read. This never happens, because the files are
// part of the program and a test reads all of them.
func readBook(files fs.FS) *book {
	b := &book{pages: map[string]renderedPage{}}
	_ = fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || path.Ext(name) != ".md" {
			return nil //nolint:nilerr // skip this file and continue with the others
		}
		if source, err := fs.ReadFile(files, name); err == nil {
			b.add(strings.TrimSuffix(name, ".md"), source)
		}
		return nil
	})
	if source, err := fs.ReadFile(files, indexPage+".md"); err == nil {
		b.contents = parseIndex(string(source))
	}
	b.index = sync.OnceValue(func() *searchIndex { return newSearchIndex(b.sections) })
	return b
}

func (b *book) add(name string, source []byte) {
	md := goldmark.New(
		goldmark.WithExtensions(extension.GFM),
		goldmark.WithParserOptions(parser.WithASTTransformers(
			util.Prioritized(linkRewriter{path.Dir(name)}, 100),
		)),
	)
	ids := parser.NewContext(parser.WithIDs(&headingIDs{taken: map[string]int{}}))
	tree := md.Parser().Parse(text.NewReader(source), parser.WithContext(ids))
	sections := splitSections(name, tree, source, ids.IDs())
	var out bytes.Buffer
	if err := md.Renderer().Render(&out, source, tree); err != nil {
		return
	}
	title := name
	if len(sections) > 0 {
		title = sections[0].Page
	}
	if name != indexPage { // its links would be hits for every title
		b.sections = append(b.sections, sections...)
	}
	b.pages[name] = renderedPage{title, out.String()}
}

// parseIndex parses the index. It returns the headings of the second level, with the links in the lists and tables
// below them.
func parseIndex(source string) (out []linkGroup) {
	for line := range strings.Lines(source) {
		if title, ok := strings.CutPrefix(line, "## "); ok {
			out = append(out, linkGroup{Title: strings.TrimSpace(title)})
		} else if m := indexEntryPattern.FindStringSubmatch(line); m != nil && len(out) > 0 {
			g := &out[len(out)-1]
			g.Links = append(g.Links, link{m[1], m[2]})
		}
	}
	return out
}

// linkRewriter changes the links between Markdown files to links between the pages of the handbook. Links to other
// files of the repository become plain text, because the program does not contain these files.
type linkRewriter struct{ dir string }

// Transform implements [parser.ASTTransformer].
func (l linkRewriter) Transform(doc *ast.Document, _ text.Reader, _ parser.Context) {
	var elsewhere []*ast.Link
	_ = ast.Walk(doc, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		if !entering {
			return ast.WalkContinue, nil
		}
		switch n := n.(type) {
		case *ast.Link:
			if to, ok := l.resolve(string(n.Destination)); ok {
				n.Destination = []byte(to)
			} else {
				elsewhere = append(elsewhere, n)
			}
		case *ast.Image:
			if to, ok := l.resolve(string(n.Destination)); ok {
				n.Destination = []byte(to)
			}
		}
		return ast.WalkContinue, nil
	})
	for _, n := range elsewhere {
		parent := n.Parent()
		for child := n.FirstChild(); child != nil; child = n.FirstChild() {
			parent.InsertBefore(parent, n, child)
		}
		parent.RemoveChild(parent, n)
	}
}

func (l linkRewriter) resolve(to string) (at string, ok bool) {
	if strings.Contains(to, "://") || strings.HasPrefix(to, "#") || strings.HasPrefix(to, "/") {
		return to, true
	}
	file, anchor, _ := strings.Cut(to, "#")
	file = path.Join(l.dir, file)
	if strings.HasPrefix(file, "..") || path.Ext(file) == "" || path.Ext(file) == ".html" {
		return "", false
	}
	at = Prefix + strings.TrimSuffix(file, ".md")
	if anchor != "" {
		at += "#" + anchor
	}
	return at, true
}

// headingIDs creates the same IDs for the headings of a page as GitHub and similar hosts do, so that links work in both
// places. If an ID is taken, the next heading with the same text gets a number: use, use-1, use-2.
type headingIDs struct {
	taken map[string]int // the IDs of the page, with the last number that was added to each
}

var nonAnchorChars = regexp.MustCompile(`[^\p{L}\p{N} _-]`)

// Generate implements [parser.IDs].
func (a *headingIDs) Generate(value []byte, _ ast.NodeKind) []byte {
	text := strings.ReplaceAll(nonAnchorChars.ReplaceAllString(strings.ToLower(string(value)), ""), " ", "-")
	id := text
	for _, taken := a.taken[id]; taken; _, taken = a.taken[id] {
		a.taken[text]++
		id = text + "-" + strconv.Itoa(a.taken[text])
	}
	a.taken[id] = 0
	return []byte(id)
}

// Put implements [parser.IDs].
func (a *headingIDs) Put([]byte) {}
