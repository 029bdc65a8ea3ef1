package handbook_test

import (
	"flag"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/docs"
	"github.com/limpet-dev/limpet/transport/handbook"
)

var linksFile = flag.String("record-links", "", "write the pages and headings of this build into this file")

// Each line of the record has a page, and the IDs of the title and the headings that its address leads to.
// TestOldAddressesLeadToTheirText reads the record. `make record-release` copies this file into the source of a release
// and runs this test there with the flag above, so the test must use nothing from other test files.
func TestHeadingsOfThisBuildCanBeRecorded(t *testing.T) {
	// The headings of these pages follow from the code, so only their titles are recorded.
	generated := []string{"reference/cli", "reference/permissions", "reference/reasons", "reference/settings"}
	h, heading := handbook.New(docs.Pages), regexp.MustCompile(`<h[1-6] id="([^"]+)"`)
	request := func(address string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, address, http.NoBody))
		return w
	}
	var record strings.Builder
	err := fs.WalkDir(docs.Pages, ".", func(name string, _ fs.DirEntry, err error) error {
		page, isPage := strings.CutSuffix(name, ".md")
		if !isPage {
			return err
		}
		answer := request(handbook.Prefix + page)
		if to, _, _ := strings.Cut(answer.Header().Get("Location"), "#"); to != "" {
			answer = request(to)
		}
		words := []string{page}
		for _, match := range heading.FindAllStringSubmatch(answer.Body.String(), -1) {
			words = append(words, match[1])
		}
		if answer.Code != http.StatusOK || len(words) < 2 {
			t.Fatalf("%s: got HTTP %d and the headings %q, want a page with a title", page, answer.Code, words[1:])
		}
		if slices.Contains(generated, page) {
			words = words[:2]
		}
		record.WriteString(strings.Join(words, " ") + "\n")
		return err
	})
	if err != nil || !strings.Contains(record.String(), " restart-nodes ") {
		t.Fatalf("got %s, %v; want the headings of each page", record.String(), err)
	}
	if *linksFile != "" {
		if err := os.WriteFile(*linksFile, []byte(record.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
