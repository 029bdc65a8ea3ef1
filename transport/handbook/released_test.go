package handbook_test

import (
	"flag"
	"io/fs"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/docs"
	"github.com/limpet-dev/limpet/transport/handbook"
)

var linksFile = flag.String("record-links", "", "write the pages and headings of this build into this file")

// `make record-release` runs this test with the flag above, and TestOldLinksFindTheirHeading reads the file.
func TestHeadingsOfThisBuildCanBeRecorded(t *testing.T) {
	// The headings of these pages follow from the code.
	generated := []string{"reference/cli", "reference/permissions", "reference/reasons", "reference/settings"}
	h, heading := handbook.New(docs.Pages), regexp.MustCompile(`<h[2-6] id="([^"]+)"`)
	var record strings.Builder
	err := fs.WalkDir(docs.Pages, ".", func(name string, _ fs.DirEntry, err error) error {
		page, isPage := strings.CutSuffix(name, ".md")
		if !isPage {
			return err
		}
		words := []string{page}
		if code, body := get(t, h, handbook.Prefix+page); code == http.StatusOK && !slices.Contains(generated, page) {
			for _, match := range heading.FindAllStringSubmatch(body, -1) {
				words = append(words, match[1])
			}
		}
		record.WriteString(strings.Join(words, " ") + "\n")
		return err
	})
	if err != nil || !strings.Contains(record.String(), "\nupgrade restart-nodes ") {
		t.Fatalf("got %s, %v; want the headings of each page", record.String(), err)
	}
	if *linksFile != "" {
		if err := os.WriteFile(*linksFile, []byte(record.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
