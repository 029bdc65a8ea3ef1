package dashboard

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"io/fs"
	"mime"
	"net"
	"net/http"
	"path"
	"strings"
)

// contentPolicy is the Content-Security-Policy. The page can load only its own files, and no other page can embed it in
// a frame.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"

// pageFile is a file of the page, uncompressed and compressed.
type pageFile struct {
	contentType, etag string
	plain, compressed []byte
}

// loadFiles reads and compresses all files. They stay in memory, because there are few and they are requested often.
func loadFiles(from fs.FS) map[string]*pageFile {
	out := map[string]*pageFile{}
	if from == nil {
		return out
	}
	_ = fs.WalkDir(from, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := fs.ReadFile(from, name)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(text)
		const short = 8
		f := &pageFile{contentType: mime.TypeByExtension(path.Ext(name)), etag: `"` + hex.EncodeToString(sum[:short]) + `"`, plain: text}
		var packed bytes.Buffer
		to := gzip.NewWriter(&packed)
		if _, err := to.Write(text); err == nil && to.Close() == nil && packed.Len() < len(text) {
			f.compressed = packed.Bytes()
		}
		out[name] = f
		return nil
	})
	return out
}

// setSecurityHeaders sets the security headers that each response needs.
func setSecurityHeaders(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	// Browsers apply this header to all ports of the host, and then refuse plain HTTP on all of them. A node on another
	// port than 443 may share its host with other services, so it doesn't send the header.
	host, port, err := net.SplitHostPort(r.Host)
	if err != nil {
		host, port = r.Host, "443"
	}
	if r.TLS != nil && port == "443" && host != "localhost" {
		h.Set("Strict-Transport-Security", "max-age=31536000")
	}
}

func (d *Dashboard) serveFile(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w, r)
	name := strings.TrimPrefix(r.URL.Path, "/ui/")
	if name == "" {
		name = "index.html"
	}
	f := d.files[name]
	if f == nil {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.WriteHeader(http.StatusNotFound)
		text := "File not found. The dashboard is at /ui/\n"
		if len(d.files) == 0 {
			text = "This build has no dashboard.\n"
		}
		_, _ = w.Write([]byte(text))
		return
	}
	h := w.Header()
	h.Set("Cache-Control", "no-cache") // browsers check each time whether their copy is current
	h.Set("ETag", f.etag)
	h.Set("Vary", "Accept-Encoding")
	if r.Header.Get("If-None-Match") == f.etag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	h.Set("Content-Type", f.contentType)
	text := f.plain
	if f.compressed != nil && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		text = f.compressed
	}
	_, _ = w.Write(text)
}
