package handbook

import (
	"fmt"
	"html"
	"strings"
)

// The HTML of a handbook page, in parts. They are not templates of html/template: in a program that can run templates,
// the linker keeps every exported method of every type, which would make limpet a fifth larger.
const (
	pageHead = `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>%s · Limpet</title>
<link rel="stylesheet" href="/docs/style.css">
</head>
<body>
<a class="skip" href="#page">To the page</a>
<header>
<a class="home" href="/docs/">Limpet</a>
<form action="/docs/" role="search"><input type="search" name="q" value="%s" placeholder="Search the manual" aria-label="Search the manual" maxlength="200"></form>
<a href="/">Dashboard</a>
</header>
<div class="sheet">
<nav aria-label="Pages">
`
	pageEnd = `</main>
</div>
</body>
</html>
`
	nothingFoundText = "<p>No page contains any of these words. Try other words, or only the beginning of a word.</p>\n"
	noSuchPageText   = "<p>The manual of this version has no such page. <a href=\"/docs/\">All pages</a></p>\n"
)

// pageView is the content of one page.
type pageView struct {
	title      string
	body       string // HTML; empty if there is no such page
	contents   []linkGroup
	current    string // name of the page, which is marked in the list of pages
	query      string // the words of a search; empty for a page
	searchHits []searchHit
}

// html returns the page. All texts are escaped, except for the body.
func (v *pageView) html() string {
	var out strings.Builder
	write := func(format string, texts ...string) {
		escaped := make([]any, len(texts))
		for i, t := range texts {
			escaped[i] = html.EscapeString(t)
		}
		fmt.Fprintf(&out, format, escaped...)
	}
	write(pageHead, v.title, v.query)
	for _, g := range v.contents {
		write("<h2>%s</h2>\n<ul>", g.Title)
		for _, l := range g.Links {
			mark := ""
			if l.Page == v.current {
				mark = ` aria-current="page"`
			}
			write(`<li><a href="/docs/%s"`+mark+`>%s</a></li>`, l.Page, l.Title)
		}
		out.WriteString("</ul>\n")
	}
	out.WriteString("</nav>\n<main id=\"page\">\n")
	switch {
	case v.query != "":
		write("<h1>%s</h1>\n", v.title)
		v.writeSearchHits(write)
	case v.body != "":
		out.WriteString(v.body)
	default:
		write("<h1>%s</h1>\n"+noSuchPageText, v.title)
	}
	out.WriteString(pageEnd)
	return out.String()
}

// writeSearchHits writes the list of the sections that a search has found.
func (v *pageView) writeSearchHits(write func(format string, texts ...string)) {
	if len(v.searchHits) == 0 {
		write(nothingFoundText)
		return
	}
	write(`<ol class="found">`)
	for _, h := range v.searchHits {
		write(`<li><a href="%s">%s</a>`, h.Link, h.Heading)
		if h.Heading != h.Page {
			write(` <span class="of">in %s</span>`, h.Page)
		}
		write("\n<p>%s<mark>%s</mark>%s</p></li>", h.Before, h.Match, h.After)
	}
	write("</ol>\n")
}
