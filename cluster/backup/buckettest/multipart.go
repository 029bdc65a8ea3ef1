package buckettest

import (
	"encoding/xml"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// upload is an incomplete multipart upload.
type upload struct {
	name  string
	began time.Time
	parts map[int]part
}

type part struct {
	content  []byte
	received time.Time
}

// AddIncompleteUpload begins a multipart upload of an object, and never completes it. The upload gets an empty part for
// each of partTimes, starting with part 2.
func (s *Server) AddIncompleteUpload(name string, began time.Time, partTimes ...time.Time) (id string) {
	u := &upload{name: name, began: began, parts: map[int]part{}}
	for i, at := range partTimes {
		u.parts[i+2] = part{received: at}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.uploadCount++
	id = strconv.Itoa(s.uploadCount)
	s.uploads[id] = u
	return id
}

// IncompleteUploads returns the names of incomplete uploads.
func (s *Server) IncompleteUploads() (names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range s.uploads {
		names = append(names, u.name)
	}
	slices.Sort(names)
	return names
}

// PartSizes returns the sizes of the parts of the multipart upload that was completed last.
func (s *Server) PartSizes() []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.partSizes
}

func (s *Server) listUploads(w http.ResponseWriter, bucket, prefix string) {
	type entry struct {
		Key, UploadId string
		Initiated     time.Time
	}
	var out struct {
		XMLName xml.Name `xml:"ListMultipartUploadsResult"`
		Upload  []entry
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, u := range s.uploads {
		if key, ours := strings.CutPrefix(u.name, bucket); ours && strings.HasPrefix(key, prefix) {
			out.Upload = append(out.Upload, entry{key, id, u.began.UTC()})
		}
	}
	writeXML(w, out)
}

// serveUpload handles the requests about an upload that has begun.
func (s *Server) serveUpload(w http.ResponseWriter, r *http.Request, body []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	query := r.URL.Query()
	id := query.Get("uploadId")
	switch u := s.uploads[id]; {
	case u == nil:
		writeError(w, http.StatusNotFound, "NoSuchUpload", "there is no such upload")
	case r.Method == http.MethodPut:
		number, _ := strconv.Atoi(query.Get("partNumber"))
		u.parts[number] = part{body, time.Now()}
		w.Header().Set("ETag", `"`+etag(body)+`"`)
	case r.Method == http.MethodGet:
		after, _ := strconv.Atoi(query.Get("part-number-marker"))
		u.listParts(w, after)
	case r.Method == http.MethodPost:
		s.complete(w, id, body)
	default:
		delete(s.uploads, id)
		w.WriteHeader(http.StatusNoContent)
	}
}

// listParts lists only one part on each page, so that clients must ask for further pages.
func (u *upload) listParts(w http.ResponseWriter, after int) {
	type entry struct {
		PartNumber   int
		LastModified time.Time
	}
	var out struct {
		XMLName              xml.Name `xml:"ListPartsResult"`
		IsTruncated          bool
		NextPartNumberMarker int
		Part                 []entry
	}
	if left := slices.DeleteFunc(slices.Sorted(maps.Keys(u.parts)), func(n int) bool { return n <= after }); len(left) > 0 {
		out.Part = []entry{{left[0], u.parts[left[0]].received.UTC()}}
		out.IsTruncated, out.NextPartNumberMarker = len(left) > 1, left[0]
	}
	writeXML(w, out)
}

// complete joins the parts that body lists. The caller must hold mu.
func (s *Server) complete(w http.ResponseWriter, id string, body []byte) {
	var in struct {
		Part []struct {
			PartNumber int
			ETag       string
		}
	}
	_ = xml.Unmarshal(body, &in)
	u := s.uploads[id]
	var content []byte
	var sizes []int
	for i, listed := range in.Part {
		p, ok := u.parts[listed.PartNumber]
		if !ok || listed.PartNumber != i+1 || strings.Trim(listed.ETag, `"`) != etag(p.content) {
			writeError(w, http.StatusBadRequest, "InvalidPart", "a part is missing, out of order, or has another ETag")
			return
		}
		content, sizes = append(content, p.content...), append(sizes, len(p.content))
	}
	delete(s.uploads, id)
	s.objects[u.name], s.partSizes = content, sizes
	s.notify()
	bucket, _, _ := strings.Cut(u.name, "/")
	writeXML(w, struct {
		XMLName xml.Name `xml:"CompleteMultipartUploadResult"`
		Bucket  string
	}{Bucket: bucket})
}
