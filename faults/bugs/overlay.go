package bugs

import (
	_ "embed" // for bugs.diff
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

//go:embed bugs.diff
var bugsDiff string

// A Bug is a deliberate bug from bugs.diff.
type Bug struct {
	Name string
	Does string // what the bug does wrong, as a sentence

	edits []edit
}

// An edit replaces lines of a product file by lines with a bug.
type edit struct {
	file         string // relative to the root of the repository
	right, buggy string // lines of the product, and the lines with the bug that replace them
}

// All returns the bugs in the order of bugs.diff.
func All() []Bug {
	var all []Bug
	for i, line := range strings.Split(bugsDiff, "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		if name, does, ok := strings.Cut(line, ": "); ok && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz-") == "" {
			all = append(all, Bug{Name: name, Does: does})
			continue
		}
		bug := &all[len(all)-1]
		if file, ok := strings.CutPrefix(line, "--- "); ok {
			bug.edits = append(bug.edits, edit{file: file})
			continue
		}
		e := &bug.edits[len(bug.edits)-1]
		switch text := line[1:] + "\n"; line[0] {
		case ' ':
			e.right, e.buggy = e.right+text, e.buggy+text
		case '-':
			e.right += text
		case '+':
			e.buggy += text
		default:
			panic(fmt.Sprintf("faults/bugs/bugs.diff:%d: the line must begin with a space, -, + or the name of a bug", i+1))
		}
	}
	return all
}

// Simulated returns the bugs that the simulation can find. It forwards no requests to ports, so only the process lab finds
// the bugs of the gateway.
func Simulated() []Bug { return slices.DeleteFunc(All(), Bug.IsInGateway) }

// IsInGateway reports whether the bug changes how a node forwards requests to ports.
func (b Bug) IsInGateway() bool {
	return slices.ContainsFunc(b.edits, func(e edit) bool { return strings.HasPrefix(e.file, "transport/port/") })
}

var packageClause = regexp.MustCompile(`(?m)^package \w+$`)

// changedFiles applies all edits in bugs.diff. It returns the new contents of the changed files by path. The parameter
// root is the root directory of the repository.
func changedFiles(root string) (map[string]string, error) {
	files := map[string]string{}
	var failed []error
	for _, bug := range All() {
		for _, e := range bug.edits {
			if files[e.file] == "" {
				source, err := os.ReadFile(filepath.Join(root, filepath.FromSlash(e.file)))
				if err != nil {
					failed = append(failed, fmt.Errorf("bug %s: %w", bug.Name, err))
					continue
				}
				files[e.file] = packageClause.ReplaceAllString(string(source), `$0; import "github.com/limpet-dev/limpet/faults/bugs"`)
			}
			before, after, _ := strings.Cut("\n"+files[e.file], "\n"+e.right)
			if n := strings.Count("\n"+files[e.file], "\n"+e.right); n != 1 {
				failed = append(failed, fmt.Errorf("bug %s: %s has these lines %d times after the edits of the earlier bugs, not once. Correct the edit in faults/bugs/bugs.diff:\n%s", bug.Name, e.file, n, e.right))
				continue
			}
			files[e.file] = strings.TrimPrefix(before+"\n"+e.buggy+after, "\n")
		}
	}
	return files, errors.Join(failed...)
}

// WriteOverlay writes copies of the product's files with all deliberate bugs into dir, and the file overlay.json, which
// is the value for the flag -overlay. The parameter root is the root directory of the repository.
func WriteOverlay(root, dir string) error {
	files, err := changedFiles(root)
	if err != nil {
		return err
	}
	if root, err = filepath.Abs(root); err != nil {
		return err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	replace := map[string]string{}
	for file, source := range files {
		path := filepath.Join(dir, filepath.FromSlash(file))
		replace[filepath.Join(root, filepath.FromSlash(file))] = path
		if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
			return err
		}
		if err := os.WriteFile(path, []byte(source), 0o600); err != nil {
			return err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "overlay.json"), list, 0o600)
}
