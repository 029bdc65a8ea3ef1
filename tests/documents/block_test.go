package documents

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// root is the path of the repository.
const root = "../.."

// command is a shell command in a document. Its text includes continuation lines.
type command struct {
	text string
	line int
}

var (
	shellBlock   = regexp.MustCompile("(?ms)^[ \t]*```(?:sh|console)\n(.*?)^[ \t]*```")
	shellComment = regexp.MustCompile(`(^|\s+)#\s.*$`)
)

// shellBlocks returns the commands of each shell block in a document. If the first line of a block begins with "$ ", only
// lines with this prefix are commands, and the other lines are output.
func shellBlocks(text string) (out [][]command) {
	for _, at := range shellBlock.FindAllStringSubmatchIndex(text, -1) {
		number := strings.Count(text[:at[2]], "\n")
		hasOutput := strings.HasPrefix(text[at[2]:], "$ ")
		var block []command
		continued := false
		for line := range strings.Lines(text[at[2]:at[3]]) {
			number++
			line = strings.TrimSpace(shellComment.ReplaceAllString(strings.TrimSpace(line), ""))
			typed, prompted := strings.CutPrefix(line, "$ ")
			switch {
			case continued:
				last := &block[len(block)-1]
				last.text = strings.TrimSuffix(last.text, "\\") + typed
			case typed == "" || hasOutput && !prompted:
				continue
			default:
				block = append(block, command{typed, number})
			}
			continued = strings.HasSuffix(typed, "\\")
		}
		out = append(out, block)
	}
	return out
}

// userDocuments returns the paths of the documents for users. Pages that use the demo cluster come first, so that this
// cluster starts only once. docs/reference is not included, because it is generated from the program, and the tests of
// cmd/limpet check its examples.
func userDocuments(t *testing.T) []string {
	t.Helper()
	list := exec.CommandContext(t.Context(), "git", "-c", "safe.directory=*", "ls-files", "-co", "--exclude-standard", "--", "docs/*.md", "examples/*.md", "deploy/*.md", ":!docs/reference")
	list.Dir = root
	out, err := list.Output()
	if err != nil {
		t.Fatalf("git ls-files: %v", err)
	}
	first := []string{"README.md", "docs/cluster/dashboard.md", "docs/fault-lab.md"}
	rest := slices.DeleteFunc(strings.Fields(string(out)), func(page string) bool {
		_, err := os.Stat(filepath.Join(root, page))
		return slices.Contains(first, page) || os.IsNotExist(err) // git lists deleted files until the deletion is staged
	})
	return append(first, rest...)
}

func readPage(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestBlocks(t *testing.T) {
	got := shellBlocks("text\n```sh\n# all of it\nlimpet run list   # unfinished runs\nlimpet server --name a \\\n  --dev\n```\n\n```console\n$ limpet check\nLIMPET OK\n```\n```json\n{}\n```\n")
	want := [][]command{{{"limpet run list", 4}, {"limpet server --name a --dev", 5}}, {{"limpet check", 10}}}
	if !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("blocks returned %+v, want %+v", got, want)
	}
}
