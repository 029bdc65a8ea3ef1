package handbook_test

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/limpet-dev/limpet/docs"
	"github.com/limpet-dev/limpet/transport/handbook"
)

func get(t *testing.T, h http.Handler, at string) (code int, body string) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, at, http.NoBody))
	return w.Code, w.Body.String()
}

var (
	linkPattern = regexp.MustCompile(`(?:href|src)="(/docs/[^"]*)"`)
	idPattern   = regexp.MustCompile(`id="([^"]*)"`)
)

// TestLinksLeadToAllPages follows all links, beginning with the first page, and checks that they lead to all pages.
func TestLinksLeadToAllPages(t *testing.T) {
	h := handbook.New(docs.Pages)
	bodies := map[string]string{}
	todo := []string{handbook.Prefix}
	for len(todo) > 0 {
		at := todo[0]
		todo = todo[1:]
		page, _, _ := strings.Cut(at, "#")
		if _, seen := bodies[page]; seen {
			continue
		}
		code, body := get(t, h, page)
		if code != http.StatusOK {
			t.Errorf("%s: HTTP %d", page, code)
		}
		bodies[page] = body
		for _, m := range linkPattern.FindAllStringSubmatch(body, -1) {
			todo = append(todo, m[1])
		}
	}
	for page, body := range bodies {
		for _, m := range linkPattern.FindAllStringSubmatch(body, -1) {
			to, anchor, ok := strings.Cut(m[1], "#")
			if !ok {
				continue
			}
			if anchor, _ = url.PathUnescape(anchor); !strings.Contains(bodies[to], `id="`+anchor+`"`) {
				t.Errorf("%s: %s has no heading %q; it has %q", page, to, anchor, idPattern.FindAllString(bodies[to], -1))
			}
		}
	}
	err := fs.WalkDir(docs.Pages, ".", func(name string, d fs.DirEntry, err error) error {
		if name == "index.md" {
			return err
		}
		if _, seen := bodies[handbook.Prefix+strings.TrimSuffix(name, ".md")]; !seen && path.Ext(name) == ".md" {
			t.Errorf("no page leads to %s: name it in docs/index.md", name)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// Every page has a menu of the pages that the index lists.
func TestPagesHaveAMenu(t *testing.T) {
	_, body := get(t, handbook.New(docs.Pages), handbook.Prefix+"cluster/troubleshooting")
	_, menu, _ := strings.Cut(body, "<nav")
	menu, _, _ = strings.Cut(menu, "</nav>")
	if n := strings.Count(menu, "<li>"); n < 20 {
		t.Errorf("the menu has only %d pages:\n%s", n, menu)
	}
}

// GitHub numbers repeated headings of a page.
func TestHeadingsHaveUniqueIDs(t *testing.T) {
	h := handbook.New(fstest.MapFS{"index.md": {Data: []byte("# A\n\n## Use 1\n\n## Use\n\n## Use\n\n### *Use*\n")}})
	_, body := get(t, h, "/docs/index")
	var got []string
	for _, m := range idPattern.FindAllStringSubmatch(body, -1) {
		got = append(got, m[1])
	}
	if want := []string{"page", "a", "use-1", "use", "use-2", "use-3"}; !slices.Equal(got, want) {
		t.Errorf("the page and its headings have the IDs %q, want %q", got, want)
	}
}

// TestHandbookEscapesHTML checks that HTML in the URL of a request is shown as text.
func TestHandbookEscapesHTML(t *testing.T) {
	h := handbook.New(fstest.MapFS{"index.md": {Data: []byte("# A\n\n## B\n\n* [C](c.md): d\n")}, "c.md": {Data: []byte("# C\n\n<script>x</script>\n\n[out](../x.go) [in](index.md#b)\n")}})
	for _, at := range []string{"/docs/?q=%3Cscript%3Ealert(1)%3C/script%3E", "/docs/%3Cscript%3E", "/docs/../../etc/passwd", "/docs/c", "/docs/?q=" + strings.Repeat("a+", 5000)} {
		_, body := get(t, h, at)
		if strings.Contains(body, "<script") || strings.Contains(body, "root:") || strings.Contains(body, "x.go") {
			t.Errorf("%s: got\n%s", at, body)
		}
	}
	if _, body := get(t, h, "/docs/c"); !strings.Contains(body, `<a href="/docs/index#b">in</a>`) || !strings.Contains(body, "out") {
		t.Errorf("the page has the wrong links: %s", body)
	}
}

func TestEveryAnswerHasItsTypeAndTheContentPolicy(t *testing.T) {
	h := handbook.New(fstest.MapFS{
		"index.md": {Data: []byte("# Index\n")}, "ref/cli.md": {Data: []byte("# Commands\n")}, "ref/a.svg": {Data: []byte("<svg/>")}, "b.png": {Data: []byte("picture")},
		"notes.txt": {Data: []byte("# Notes\n")},
	})
	for _, c := range []struct {
		path              string
		code              int
		contentType, text string
	}{
		{"", http.StatusOK, "text/html", "<title>Index "},
		{"ref/cli", http.StatusOK, "text/html", "<title>Commands "},
		{"ref/cli.md?q=+", http.StatusOK, "text/html", "<title>Commands "},
		{"?q=comm", http.StatusOK, "text/html", `value="comm"`},
		{"style.css", http.StatusOK, "text/css", "body"},
		{"ref/a.svg", http.StatusOK, "image/svg+xml", "<svg/>"},
		{"b.png", http.StatusOK, "image/png", "picture"},
		{"missing", http.StatusNotFound, "text/html", "<h1>"},
		{"notes.txt", http.StatusNotFound, "text/html", "<h1>"},
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, handbook.Prefix+c.path, http.NoBody))
		if kind, body := w.Header().Get("Content-Type"), w.Body.String(); w.Code != c.code || !strings.HasPrefix(kind, c.contentType) || !strings.Contains(body, c.text) ||
			strings.HasSuffix(body, "</html>\n") != (c.contentType == "text/html") {
			t.Errorf("%+v: got the status %d, the type %s and\n%s", c, w.Code, kind, body)
		}
		if policy := w.Header().Get("Content-Security-Policy"); !strings.HasPrefix(policy, "default-src 'none'") || strings.Contains(policy, "script-src") {
			t.Errorf("%q: got the content policy %q, want one that allows no scripts", c.path, policy)
		}
	}
}

func TestLinksAreRewrittenForTheHandbook(t *testing.T) {
	for markdown, want := range map[string]string{
		"[a](cli.md#flags)":              `<a href="/docs/ref/cli#flags">a</a>`,
		"[a](../index.md)":               `<a href="/docs/index">a</a>`,
		"[a](#flags)":                    `<a href="#flags">a</a>`,
		"[a](/ui/)":                      `<a href="/ui/">a</a>`,
		"[a](https://example.org/a.md)":  `<a href="https://example.org/a.md">a</a>`,
		"![a](../img/a.svg)":             `<img src="/docs/img/a.svg" alt="a">`,
		"[a *b* c](../../fsm/DESIGN.md)": `a <em>b</em> c`,
		"[a](../img) and [b](api.html)":  `a and b`,
	} {
		if _, body := get(t, handbook.New(fstest.MapFS{"ref/page.md": {Data: []byte(markdown)}}), "/docs/ref/page"); !strings.Contains(body, "<p>"+want+"</p>") {
			t.Errorf("%s: want %s in\n%s", markdown, want, body)
		}
	}
}

func TestMenuHasTheGroupsOfTheIndexAndMarksTheCurrentPage(t *testing.T) {
	index := "# Index\n\n* [Early](a.md)\n\n## Use\n\n* [A](a.md): text\n\nSee [B](b.md).\n\n## Operate\n\n| page |\n|---|\n| [B](b.md) |\n"
	_, body := get(t, handbook.New(fstest.MapFS{"index.md": {Data: []byte(index)}, "b.md": {Data: []byte("# B\n")}}), "/docs/b")
	want := `<h2>Use</h2><ul><li><a href="/docs/a">A</a></li></ul><h2>Operate</h2><ul><li><a href="/docs/b" aria-current="page">B</a></li></ul></nav>`
	if !strings.Contains(strings.ReplaceAll(body, "\n", ""), want) {
		t.Errorf("want the menu %s in\n%s", want, body)
	}
}
