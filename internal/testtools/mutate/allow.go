package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
)

// allowedFile lists the changes that no test can notice. A line has the format:
//
//	file | function | change | source | reason
const allowedFile = "internal/testtools/mutate/mutants.allow"

// allowance is a line of allowedFile: a change of the code that no test has to notice.
type allowance struct{ file, fn, what, text, reason string }

// readAllowed reads allowedFile. The file does not have to exist.
func readAllowed() ([]allowance, error) {
	file, err := os.Open(allowedFile)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	var list []allowance
	for lines := bufio.NewScanner(file); lines.Scan(); {
		line := strings.TrimSpace(lines.Text())
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		part := strings.Split(line, " | ")
		if len(part) != 5 {
			return nil, fmt.Errorf("%s: %q has %d parts; a line is: file | function | change | source | reason", allowedFile, line, len(part))
		}
		list = append(list, allowance{part[0], part[1], part[2], part[3], part[4]})
	}
	return list, nil
}

// isAllowed reports whether the list contains a change.
func isAllowed(list []allowance, s site) bool {
	for _, a := range list {
		if a.file == s.file && a.fn == s.fn && a.what == s.what && a.text == s.text {
			return true
		}
	}
	return false
}

// hunkHeader matches the header of a hunk in a diff.
var hunkHeader = regexp.MustCompile(`^@@ -\S+ \+(\d+)(?:,(\d+))? @@`)

// changedLines returns the lines of each file that differ from a revision. It returns nil if the
// revision is empty, which means all lines of all files.
func changedLines(revision string) (map[string]map[int]bool, error) {
	if revision == "" {
		return nil, nil
	}
	out, err := exec.CommandContext(context.Background(), "git", "diff", "--unified=0", "--no-prefix", revision, "--", "*.go").Output()
	if err != nil {
		return nil, fmt.Errorf("git diff %s: %w", revision, err)
	}
	changed, name := map[string]map[int]bool{}, ""
	for line := range strings.Lines(string(out)) {
		if after, is := strings.CutPrefix(line, "+++ "); is {
			name = strings.TrimSpace(after)
			changed[name] = map[int]bool{}
		}
		at := hunkHeader.FindStringSubmatch(line)
		if at == nil {
			continue
		}
		first, _ := strconv.Atoi(at[1])
		count := 1
		if at[2] != "" {
			count, _ = strconv.Atoi(at[2])
		}
		for i := range count {
			changed[name][first+i] = true
		}
	}
	return changed, nil
}
