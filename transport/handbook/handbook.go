// Package handbook serves the pages in docs to browsers, with a search. The pages work without scripts. Callers need no
// token, because the pages are the same for everybody.
package handbook

import (
	_ "embed"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"sync"
)

// Prefix is the path under which the pages are served.
const Prefix = "/docs/"

// contentPolicy is the content security policy. It allows browsers to load only files of the handbook itself.
const contentPolicy = "default-src 'none'; style-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

//go:embed style.css
var stylesheet []byte

// Handler serves the handbook under [Prefix].
type Handler struct {
	files fs.FS
	once  sync.Once
	book  *book
}

// New returns a handler for the pages in files. They are read at the first request.
func New(files fs.FS) *Handler { return &Handler{files: files} }

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.once.Do(func() { h.book = readBook(h.files) })
	w.Header().Set("Content-Security-Policy", contentPolicy)
	name := strings.TrimPrefix(path.Clean(r.URL.Path), strings.TrimSuffix(Prefix, "/"))
	name = strings.TrimPrefix(name, "/")
	switch {
	case name == "style.css":
		w.Header().Set("Content-Type", "text/css; charset=utf-8")
		_, _ = w.Write(stylesheet)
		return
	case path.Ext(name) == ".svg" || path.Ext(name) == ".png":
		http.ServeFileFS(w, r, h.files, name) //nolint:gosec // files within the program, and a clean path
		return
	case name == "":
		name = indexPage
	}
	name = strings.TrimSuffix(name, ".md")
	v := pageView{contents: h.book.contents, current: name, query: strings.TrimSpace(r.URL.Query().Get("q"))}
	status := http.StatusOK
	switch found, ok := h.book.pages[name]; {
	case v.query != "":
		v.title, v.searchHits = "Search", h.book.index().search(v.query)
	case ok:
		v.title, v.body = found.title, found.body
	default:
		v.title, status = "No such page", http.StatusNotFound
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, v.html())
}
