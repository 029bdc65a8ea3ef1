package handbook

import (
	"strings"

	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/parser"
)

// section is a heading with the text up to the next heading.
type section struct {
	Page     string // the title of its page
	Heading  string
	Link     string
	pageName string
	text     string // without its blocks of code
	code     string
}

// splitSections returns the sections of a page. It also gives each heading the ID that links refer to.
func splitSections(name string, doc ast.Node, source []byte, ids parser.IDs) (out []section) {
	var body, code strings.Builder
	end := func() {
		if len(out) > 0 {
			out[len(out)-1].text = strings.Join(strings.Fields(body.String()), " ")
			out[len(out)-1].code = strings.Join(strings.Fields(code.String()), " ")
		}
		body.Reset()
		code.Reset()
	}
	for n := doc.FirstChild(); n != nil; n = n.NextSibling() {
		if n.Kind() == ast.KindFencedCodeBlock {
			appendText(&code, n, source)
			continue
		}
		h, ok := n.(*ast.Heading)
		if !ok {
			appendText(&body, n, source)
			continue
		}
		end()
		var title strings.Builder
		appendText(&title, h, source)
		text := strings.TrimSpace(title.String())
		anchor := ids.Generate([]byte(text), ast.KindHeading)
		h.SetAttributeString("id", anchor)
		s := section{Page: text, Heading: text, Link: Prefix + name, pageName: name}
		if len(out) > 0 {
			s.Page, s.Link = out[0].Page, s.Link+"#"+string(anchor)
		}
		out = append(out, s)
	}
	end()
	return out
}

// appendText appends the text of a node, with spaces between its blocks.
func appendText(out *strings.Builder, n ast.Node, source []byte) {
	_ = ast.Walk(n, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		switch n := n.(type) {
		case *ast.Text:
			if entering {
				out.Write(n.Segment.Value(source))
				if n.SoftLineBreak() {
					out.WriteByte(' ')
				}
			}
		case *ast.FencedCodeBlock, *ast.CodeBlock:
			if entering {
				for i := range n.Lines().Len() {
					line := n.Lines().At(i)
					out.Write(line.Value(source))
				}
			}
		default:
			if !entering && n.Type() == ast.TypeBlock {
				out.WriteByte(' ')
			}
		}
		return ast.WalkContinue, nil
	})
}
