package documents

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// examples lists the pages that teach how to write workflows. Each page shows a program in examples/python and the same
// program in examples/typescript, with its output. A page with excerpts shows only the Python program in full, and then
// parts of the listed files. A page with excerpts only in Go has no other program.
var examples = []struct {
	page, program string
	excerpts      map[string]string // files by language
}{
	{"docs/workflow.md", "order", nil},
	{"docs/worker-state.md", "browser", map[string]string{
		"python": "examples/python/chat.py", "typescript": "examples/typescript/src/browser.ts", "go": "examples/go-client/browser/main.go",
	}},
	{"docs/classes-go.md", "cart", map[string]string{"go": "examples/go-client/cart/main.go"}},
	{"docs/free-state.md", "model", nil},
	{"docs/ai-agent.md", "agent", nil},
}

func isOnlyInGo(excerpts map[string]string) bool { return len(excerpts) == 1 && excerpts["go"] != "" }

// programBlock matches the blocks of a document that contain a program or its output.
var programBlock = regexp.MustCompile("(?ms)^```(python|typescript|go|text)\n(.*?)^```")

// programBlocks returns the blocks of a document that have the given language.
func programBlocks(document, language string) (out []string) {
	for _, block := range programBlock.FindAllStringSubmatch(document, -1) {
		if block[1] == language {
			out = append(out, block[2])
		}
	}
	return out
}

// TestPagesShowTheExamples compares the programs on the pages with the files.
func TestPagesShowTheExamples(t *testing.T) {
	if got := programBlocks(readPage(t, "docs/quickstart.md"), "python"); !slices.Equal(got, []string{readPage(t, "examples/python/translate.py")}) {
		t.Errorf("docs/quickstart.md has another program than examples/python/translate.py: copy the file into the page\n%s", strings.Join(got, "\n"))
	}
	if got := programBlocks(readPage(t, "docs/testing.md"), "go"); !slices.Equal(got, []string{readPage(t, "examples/go-client/cart/main_test.go")}) {
		t.Error("docs/testing.md has another test than examples/go-client/cart/main_test.go: copy the file into the page")
	}
	for _, e := range examples {
		if isOnlyInGo(e.excerpts) {
			if got := programBlocks(readPage(t, e.page), "go"); !slices.Equal(got, []string{readPage(t, e.excerpts["go"])}) {
				t.Errorf("%s has another program than %s: copy the file into the page", e.page, e.excerpts["go"])
			}
			continue
		}
		if e.excerpts != nil {
			checkExcerpts(t, e.page, "examples/python/"+e.program+".py", e.excerpts)
			continue
		}
		for language, file := range map[string]string{"python": "examples/python/" + e.program + ".py", "typescript": "examples/typescript/src/" + e.program + ".ts"} {
			if got := programBlocks(readPage(t, e.page), language); !slices.Equal(got, []string{readPage(t, file)}) {
				t.Errorf("%s has another %s program than %s: copy the file into the page\n%s", e.page, language, file, strings.Join(got, "\n"))
			}
		}
	}
}

// TestPagesShowTheTypeScriptClass compares pages with the files that `make typescript-test` runs.
func TestPagesShowTheTypeScriptClass(t *testing.T) {
	const folder = "sdk/typescript/examples/"
	for page, files := range map[string][]string{
		"docs/classes-typescript.md": {"chat.mts", "worker.mts", "client.mts"},
		"docs/testing.md":            {"chat.test.mts"},
	} {
		var want []string
		for _, file := range files {
			want = append(want, readPage(t, folder+file))
		}
		if !slices.Equal(programBlocks(readPage(t, page), "typescript"), want) {
			t.Errorf("%s has other programs than %v in %s: copy the files into the page", page, files, folder)
		}
	}
}

// checkExcerpts checks that a page shows the whole Python program, and that its other code is from the files.
func checkExcerpts(t *testing.T, page, program string, files map[string]string) {
	t.Helper()
	text, whole := readPage(t, page), readPage(t, program)
	if !slices.Contains(programBlocks(text, "python"), whole) {
		t.Errorf("%s doesn't show %s: copy the file into the page", page, program)
	}
	for language, file := range files {
		for _, block := range programBlocks(text, language) {
			if block != whole && !strings.Contains(readPage(t, file), block) {
				t.Errorf("%s has code that is not in %s:\n%s", page, file, block)
			}
		}
	}
}
