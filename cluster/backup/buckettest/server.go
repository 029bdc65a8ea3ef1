// Package buckettest provides an object store in memory with the parts of the S3 protocol that backups need. It refuses
// requests with a wrong signature, and objects with a wrong checksum.
package buckettest

import (
	"bytes"
	"crypto/hmac"
	"crypto/md5" //nolint:gosec // the protocol's checksum
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"encoding/xml"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"
)

// Server is an object store. The name of an object consists of the bucket, a slash and the key.
type Server struct {
	// URL is the address of the server. Authority is the certificate of its certificate authority, in PEM format.
	URL       string
	Authority []byte
	// Key and Secret are the only valid credentials.
	Key, Secret string
	// Region is the only valid region in signatures, except for requests for the region itself. If it is empty, the
	// store has no regions and refuses such requests.
	Region string
	// Refuses reports whether the store denies a request. It may be nil.
	Refuses func(*http.Request) bool
	// Proxy receives all requests first.
	Proxy *Proxy

	server  *httptest.Server
	mu      sync.Mutex
	objects map[string][]byte
	changed chan struct{}

	uploads     map[string]*upload // by ID
	uploadCount int
	partSizes   []int
}

// Start starts a server on the loopback address. The caller must call Close.
func Start(key, secret string) *Server { return StartAt(nil, key, secret) }

// StartAt is like [Start], but accepts the connections of l unless it is nil.
func StartAt(l net.Listener, key, secret string) *Server {
	s := &Server{Key: key, Secret: secret, objects: map[string][]byte{}, uploads: map[string]*upload{}, changed: make(chan struct{}, 1)}
	s.Proxy = NewProxy(s)
	if l == nil {
		s.server = httptest.NewUnstartedServer(s.Proxy)
	} else {
		s.server = &httptest.Server{Listener: l, Config: &http.Server{Handler: s.Proxy}} //nolint:gosec // tests need no timeouts
	}
	s.server.StartTLS()
	s.URL = s.server.URL
	s.Authority = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.server.Certificate().Raw})
	return s
}

// Close stops the server.
func (s *Server) Close() {
	s.Proxy.Close()
	s.server.Close()
}

// Put stores an object.
func (s *Server) Put(name string, content []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects[name] = content
	s.notify()
}

func (s *Server) notify() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// Names returns the names of all objects.
func (s *Server) Names() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.objects))
}

// Changed returns a channel that receives a value after objects were added or removed.
func (s *Server) Changed() <-chan struct{} { return s.changed }

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err == nil {
		err = s.checkSignature(r)
	}
	if err != nil {
		writeError(w, http.StatusForbidden, "SignatureDoesNotMatch", err.Error())
		return
	}
	name := strings.TrimPrefix(r.URL.Path, "/")
	switch query := r.URL.Query(); {
	case s.Refuses != nil && s.Refuses(r):
		writeError(w, http.StatusForbidden, "AccessDenied", "the request is not allowed")
	case r.Method == http.MethodPut && r.Header.Get("Content-Md5") != base64.StdEncoding.EncodeToString(checksum(body)):
		writeError(w, http.StatusBadRequest, "BadDigest", "the checksum is wrong, or there is none")
	case query.Has("location") && s.Region == "":
		writeError(w, http.StatusNotImplemented, "NotImplemented", "there are no regions")
	case query.Has("location"):
		writeXML(w, struct {
			XMLName xml.Name `xml:"LocationConstraint"`
			Region  string   `xml:",chardata"`
		}{Region: s.Region})
	case query.Has("uploads") && r.Method == http.MethodPost:
		writeXML(w, struct {
			XMLName  xml.Name `xml:"InitiateMultipartUploadResult"`
			UploadId string
		}{UploadId: s.AddIncompleteUpload(name, time.Now())})
	case query.Has("uploads"):
		s.listUploads(w, strings.TrimSuffix(name, "/")+"/", query.Get("prefix"))
	case query.Has("uploadId"):
		s.serveUpload(w, r, body)
	case query.Has("list-type"):
		s.list(w, strings.TrimSuffix(name, "/")+"/", query.Get("prefix"))
	case r.Method == http.MethodPut:
		s.Put(name, body)
		w.Header().Set("ETag", `"`+etag(body)+`"`)
	case r.Method == http.MethodDelete:
		s.remove(name)
		w.WriteHeader(http.StatusNoContent)
	default:
		s.get(w, r, name)
	}
}

func checksum(content []byte) []byte {
	sum := md5.Sum(content) //nolint:gosec // the protocol's checksum
	return sum[:]
}

func etag(content []byte) string { return hex.EncodeToString(checksum(content)) }

func (s *Server) remove(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, name)
	s.notify()
}

func (s *Server) get(w http.ResponseWriter, r *http.Request, name string) {
	s.mu.Lock()
	content, ok := s.objects[name]
	s.mu.Unlock()
	if !ok {
		writeError(w, http.StatusNotFound, "NoSuchKey", "there is no such object")
		return
	}
	w.Header().Set("ETag", `"`+etag(content)+`"`)
	http.ServeContent(w, r, "", time.Unix(1, 0), bytes.NewReader(content))
}

func (s *Server) list(w http.ResponseWriter, bucket, prefix string) {
	type object struct {
		Key, LastModified, ETag string
		Size                    int
	}
	var out struct {
		XMLName     xml.Name `xml:"ListBucketResult"`
		IsTruncated bool
		Contents    []object
	}
	s.mu.Lock()
	for _, name := range slices.Sorted(maps.Keys(s.objects)) {
		if key, ours := strings.CutPrefix(name, bucket); ours && strings.HasPrefix(key, prefix) {
			out.Contents = append(out.Contents, object{key, "2000-01-01T00:00:00.000Z", `"1"`, len(s.objects[name])})
		}
	}
	s.mu.Unlock()
	writeXML(w, out)
}

func writeXML(w http.ResponseWriter, content any) {
	w.Header().Set("Content-Type", "application/xml")
	_ = xml.NewEncoder(w).Encode(content)
}

func writeError(w http.ResponseWriter, status int, code, text string) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	_ = xml.NewEncoder(w).Encode(struct {
		XMLName       xml.Name `xml:"Error"`
		Code, Message string
	}{Code: code, Message: text})
}

// checkSignature verifies the signature of a request, version 4, which covers the method, the path, the query and the
// headers.
func (s *Server) checkSignature(r *http.Request) error {
	const algorithm = "AWS4-HMAC-SHA256"
	parts := map[string]string{}
	for part := range strings.SplitSeq(strings.TrimPrefix(r.Header.Get("Authorization"), algorithm), ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		parts[name] = value
	}
	key, scope, _ := strings.Cut(parts["Credential"], "/")
	at := r.Header.Get("X-Amz-Date")
	if when, err := time.Parse("20060102T150405Z", at); err != nil || time.Since(when).Abs() > 15*time.Minute {
		return errors.New("the request is not of now")
	}
	var text strings.Builder
	for _, line := range []string{r.Method, r.URL.EscapedPath(), strings.ReplaceAll(r.URL.Query().Encode(), "+", "%20")} {
		text.WriteString(line + "\n")
	}
	for name := range strings.SplitSeq(parts["SignedHeaders"], ";") {
		value := strings.Join(r.Header.Values(name), ",")
		if name == "host" {
			value = r.Host
		}
		text.WriteString(name + ":" + strings.TrimSpace(value) + "\n")
	}
	text.WriteString("\n" + parts["SignedHeaders"] + "\n" + r.Header.Get("X-Amz-Content-Sha256"))
	request := sha256.Sum256([]byte(text.String()))

	if region := strings.Split(scope, "/"); s.Region != "" && !r.URL.Query().Has("location") && (len(region) < 2 || region[1] != s.Region) {
		return errors.New("the request is for another region")
	}
	mac := []byte("AWS4" + s.Secret)
	for part := range strings.SplitSeq(scope, "/") { // date, region, service and a constant
		mac = hmacSum(mac, part)
	}
	want := hmacSum(mac, strings.Join([]string{algorithm, at, scope, hex.EncodeToString(request[:])}, "\n"))
	if got, err := hex.DecodeString(parts["Signature"]); err != nil || key != s.Key || !hmac.Equal(got, want) {
		return errors.New("the signature is not that of the request")
	}
	return nil
}

func hmacSum(key []byte, text string) []byte {
	mac := hmac.New(sha256.New, key)
	_, _ = mac.Write([]byte(text))
	return mac.Sum(nil)
}
