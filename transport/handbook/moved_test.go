package handbook_test

import (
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

// follow requests an address of the handbook, and follows up to one redirect. It returns the name and the HTML of the page
// that it arrives at, and the fragment that the redirect sets.
func follow(t *testing.T, h http.Handler, address string) (page, fragment, body string) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, handbook.Prefix+address, http.NoBody))
	page, code, body := address, w.Code, w.Body.String()
	if code == http.StatusMovedPermanently {
		page, fragment, _ = strings.Cut(strings.TrimPrefix(w.Header().Get("Location"), handbook.Prefix), "#")
		code, body = get(t, h, handbook.Prefix+page)
	}
	if code != http.StatusOK {
		t.Errorf("%s leads to %s: HTTP %d; add it to docs/moved-pages.md", address, page, code)
	}
	return strings.TrimSuffix(page, ".md"), fragment, body
}

// pageSources returns the Markdown of each page, by the page's name.
func pageSources(t *testing.T) map[string]string {
	t.Helper()
	sources := map[string]string{}
	err := fs.WalkDir(docs.Pages, ".", func(name string, _ fs.DirEntry, err error) error {
		if page, isPage := strings.CutSuffix(name, ".md"); isPage {
			text, err := fs.ReadFile(docs.Pages, name)
			sources[page] = string(text)
			return err
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sources
}

// readWords returns the words of each line of a file, without the lines that are comments.
func readWords(t *testing.T, file string) (lines [][]string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			lines = append(lines, strings.Fields(line))
		}
	}
	return lines
}

// pagesOutsideTheManual has the pages that nodes have served and that are now files for contributors.
var pagesOutsideTheManual = map[string]string{
	"model/README": "contributing/model/README.md",
	"release":      "contributing/release.md",
	"renames":      "contributing/code-map.md",
}

// The records have the pages of releases, with their headings. Headings may change, so the right page is the page that has
// more of them than any other. The latest record of a page counts.
func TestOldAddressesLeadToTheirText(t *testing.T) {
	recorded := map[string][]string{}
	files, _ := fs.Glob(os.DirFS("."), "testdata/links-*.txt")
	for _, file := range files {
		for _, words := range readWords(t, file) {
			recorded[words[0]] = words[1:]
		}
	}
	if len(recorded) < 100 {
		t.Fatalf("the records %q have only %d pages", files, len(recorded))
	}
	headingPattern := regexp.MustCompile(`<h[1-6] id="([^"]+)"`)
	h, ids := handbook.New(docs.Pages), map[string][]string{}
	for page := range pageSources(t) {
		_, body := get(t, h, handbook.Prefix+page)
		for _, m := range headingPattern.FindAllStringSubmatch(body, -1) {
			ids[page] = append(ids[page], m[1])
		}
	}
	for old, headings := range recorded {
		if pagesOutsideTheManual[old] != "" {
			continue
		}
		countShared := func(page string) (count int) {
			for _, id := range headings {
				if slices.Contains(ids[page], id) {
					count++
				}
			}
			if ids[page][0] == headings[0] { // the same title counts twice, because it can be a mere heading elsewhere
				count++
			}
			return count
		}
		for _, address := range []string{old, old + ".md"} {
			page, _, _ := follow(t, h, address)
			for other := range ids {
				if other != page && countShared(other) >= countShared(page) {
					t.Errorf("%s leads to %s, but %s has at least as many of its headings %q", address, page, other, headings)
					break
				}
			}
		}
	}
}

func TestPagesOutsideTheManualLeadToTheNameOfTheirFile(t *testing.T) {
	h := handbook.New(docs.Pages)
	for old, file := range pagesOutsideTheManual {
		for _, address := range []string{old, old + ".md"} {
			if _, _, body := follow(t, h, address); !strings.Contains(body, "<code>docs/"+old+".md</code></td>\n<td>"+file+"<") {
				t.Errorf("%s: want a row that names %s in\n%s", address, file, body)
			}
		}
	}
}

func TestAddressesThatTheRecordsLack(t *testing.T) {
	h := handbook.New(docs.Pages)
	for address, want := range map[string]string{
		"doors":            "cluster/limits-and-input#", // only in 0.0.2, which has no record
		"matrix":           "reference/rules#labels-and-child-runs",
		"classes/":         "classes/classes#",
		"classes/recipes/": "classes/recipes/#",
		"cluster/":         "cluster/run-a-cluster#",
		"recipes/":         "classes/recipes#",
		"reference":        "index#reference",
		"workflows":        "workflows/sticky-workflows#",
		"workflows/":       "workflows/sticky-workflows#",
	} {
		if page, fragment, _ := follow(t, h, address); page+"#"+fragment != want {
			t.Errorf("%s leads to %s#%s, want %s", address, page, fragment, want)
		}
	}
}

// A redirect would hide a new page that takes an old name.
func TestNoPageHasAnOldName(t *testing.T) {
	h := handbook.New(docs.Pages)
	for name := range pageSources(t) {
		if page, _, _ := follow(t, h, name); page != name {
			t.Errorf("the address of %s leads to %s: give the page another name", name, page)
		}
	}
}

// A browser keeps the fragment of an address when it follows a redirect, unless the redirect has its own.
func TestOnlyPrintedLinksHaveHiddenAnchors(t *testing.T) {
	h := handbook.New(docs.Pages)
	var targets []string
	for _, words := range readWords(t, "testdata/printed-links.txt") {
		address, fragment, _ := strings.Cut(words[0], "#")
		page, otherFragment, body := follow(t, h, address)
		if otherFragment != "" || !strings.Contains(body, `id="`+fragment+`"`) {
			t.Errorf(`%s leads nowhere: put <a id=%q></a> into the paragraph of %s that replaces the heading`, words[0], fragment, page)
		}
		targets = append(targets, page+"#"+fragment)
	}
	hiddenAnchor := regexp.MustCompile(`<a id="([^"]*)"`)
	for page, source := range pageSources(t) {
		for _, m := range hiddenAnchor.FindAllStringSubmatch(source, -1) {
			if !slices.Contains(targets, page+"#"+m[1]) {
				t.Errorf("%s has the hidden anchor %q, which no released program prints: link to a heading instead", page, m[1])
			}
		}
	}
}
