package lint

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestLinksInDocumentsWork(t *testing.T) {
	checked := 0
	for _, name := range documents(t, root) {
		checked++
		for _, text := range checkLinks(os.DirFS(root), name) {
			t.Error(text)
		}
	}
	if checked == 0 {
		t.Skip("no README.md and no docs yet")
	}
}

// The code map and the design documents lead newcomers by the paths of files, which a move must not leave behind.
func TestPathsInDocumentsExist(t *testing.T) {
	pathInCode := regexp.MustCompile("`((?:api|bench|client|cluster|cmd|faults|fsm|internal|scheduler|sdk|tests|transport)/[a-z0-9_/.*-]*[a-z])`") // no placeholders such as VERSION
	for _, name := range documents(t, root) {
		if !strings.HasPrefix(strings.ToLower(name), "contributing") && !strings.HasSuffix(name, "DESIGN.md") {
			continue
		}
		text, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range pathInCode.FindAllStringSubmatch(string(text), -1) {
			if found, _ := filepath.Glob(filepath.Join(root, m[1])); len(found) == 0 {
				t.Errorf("%s names %s, which doesn't exist", name, m[1])
			}
		}
	}
}

func TestReadmeIsShort(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "README.md"))
	if words := len(strings.Fields(string(text))); err != nil || words > 900 {
		t.Errorf("the README has %d words, want at most 900 (%v)", words, err)
	}
}

// testLink matches a link from docs/guarantees.md to a test. It captures the test's name and its file.
var testLink = regexp.MustCompile("\\[`([\\w-]+)`\\]\\((\\.\\./[^)]+)\\)")

// A promise is a list item that begins in bold. The next line names its tests.
func TestEachGuaranteeNamesItsTest(t *testing.T) {
	promises := 0
	lines := append(proseLines(os.DirFS(root), "docs/guarantees.md"), "")
	for i, line := range lines {
		if !strings.HasPrefix(line, "* **") {
			continue
		}
		promises++
		links := testLink.FindAllStringSubmatch(lines[i+1], -1)
		if len(links) == 0 {
			t.Errorf("this promise names no test: %s", line)
		}
		for _, link := range links {
			name, file := link[1], path.Join("docs", link[2])
			source, err := os.ReadFile(filepath.Join(root, file))
			if !regexp.MustCompile(`(?m)^(func |def |async def )?` + name + `[(\t]`).Match(source) {
				t.Errorf("%s has no test %s (%v)", file, name, err)
			}
		}
	}
	if promises == 0 {
		t.Error("docs/guarantees.md has no promises")
	}
}

// A reader of one part of the manual needn't know the terms of another part. Each part is some groups of the index.
func TestPartsAvoidTheTermsOfOtherParts(t *testing.T) {
	index, err := os.ReadFile(filepath.Join(root, "docs/index.md"))
	if err != nil {
		t.Fatal(err)
	}
	hidden := regexp.MustCompile(`\]\([^)]*\)`)
	check := func(page, terms string) {
		term := regexp.MustCompile(`\b(` + terms + `)\b`)
		for i, line := range proseLines(os.DirFS(root), page) {
			if word := term.FindString(hidden.ReplaceAllString(line, "")); word != "" {
				t.Errorf("%s:%d: say it without %q", page, i+1, word)
			}
		}
	}
	const operatorTerms = `(?i:pins?|pinned|leases?|free runs?)`
	for _, page := range []string{"README.md", "docs/classes-or-workflows.md", "docs/guarantees.md", "docs/alternatives.md"} {
		check(page, operatorTerms)
	}
	for _, part := range []struct{ firstGroup, nextGroup, terms string }{
		{"Classes", "Workflows", operatorTerms + `|(?i:sticky keys?|task runs?|durable tasks?|child runs?)|Raft`},
		{"Workflows", "Running a cluster", `(?i:stored (class|classes|lists?)|shared methods?|tickets?)|Raft`},
	} {
		_, rest, _ := strings.Cut(string(index), "\n## "+part.firstGroup+"\n")
		groups, _, found := strings.Cut(rest, "\n## "+part.nextGroup+"\n")
		if !found {
			t.Fatalf("docs/index.md lacks the group %s or %s", part.firstGroup, part.nextGroup)
		}
		for _, link := range linkMarks[0].FindAllStringSubmatch(groups, -1) {
			check("docs/"+link[1], part.terms)
		}
	}
}

func TestMakeTargetsInDocumentsExist(t *testing.T) {
	for _, name := range documents(t, root) {
		for _, text := range checkTargets(os.DirFS(root), name) {
			t.Error(name, ": ", text)
		}
	}
}

func TestDocsRulesFindMistakes(t *testing.T) {
	testFiles := os.DirFS("testdata/docs")
	got := checkLinks(testFiles, "README.md")
	want := []string{
		`README.md:4: "missing.md" does not exist`,
		`README.md:5: "sub/page.md#nowhere" has no such heading`,
		`README.md:6: "logo.png" does not exist`,
		`README.md:7: "#nothing-here" has no such heading`,
		`README.md:19: "absent/" does not exist`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if got := checkLinks(testFiles, "sub/page.md"); len(got) != 0 {
		t.Errorf("got findings %q for valid links", got)
	}
	got = checkTargets(testFiles, "README.md")
	want = []string{"make tset: no such target", "make vanish: no such target", "make lint NAME=perl: no such name"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// documents returns the paths of all Markdown files.
func documents(t *testing.T, dir string) (out []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		base := d.Name()
		if d.IsDir() && name != "." && (base[0] == '.' || slices.Contains([]string{"testdata", "node_modules", "bin", "dist"}, base)) {
			return fs.SkipDir
		}
		if !d.IsDir() && strings.HasSuffix(base, ".md") {
			out = append(out, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

var (
	// Links have the formats [text](target "title"), ![alt](target), [label]: target, and
	// src="target".
	linkMarks = []*regexp.Regexp{
		regexp.MustCompile(`\]\(<?([^)\s>]+)>?(?:\s+"[^"]*")?\)`),
		regexp.MustCompile(`^\s*\[[^\]]+\]:\s+(\S+)`),
		regexp.MustCompile(`(?:src|href|srcset)="([^"]+)"`),
	}
	codeSpan     = regexp.MustCompile("`[^`]*`")
	externalLink = regexp.MustCompile(`^([a-z][a-z0-9+.-]*:|//|/)`)
	heading      = regexp.MustCompile(`^#{1,6}\s+(.*?)\s*#*$`)
)

// checkLinks returns a message for each relative link of a document that is broken.
func checkLinks(repo fs.FS, name string) (out []string) {
	prose := proseLines(repo, name)
	for i, line := range prose {
		line = codeSpan.ReplaceAllString(line, "")
		for _, mark := range linkMarks {
			for _, m := range mark.FindAllStringSubmatch(line, -1) {
				if externalLink.MatchString(m[1]) {
					continue
				}
				if why := brokenLink(repo, name, m[1]); why != "" {
					out = append(out, name+":"+strconv.Itoa(i+1)+": \""+m[1]+"\" "+why)
				}
			}
		}
	}
	return out
}

// brokenLink returns why a link is broken, or "".
func brokenLink(repo fs.FS, name, link string) string {
	file, anchor, _ := strings.Cut(link, "#")
	target := name
	if file != "" {
		target = path.Join(path.Dir(name), file)
	}
	if _, err := fs.Stat(repo, target); err != nil {
		return "does not exist"
	}
	if anchor == "" || !strings.HasSuffix(target, ".md") {
		return ""
	}
	for _, line := range proseLines(repo, target) {
		m := heading.FindStringSubmatch(line)
		if m != nil && slug(m[1]) == anchor {
			return ""
		}
	}
	return "has no such heading"
}

// proseLines returns the lines of a document. Lines of code blocks are empty.
func proseLines(repo fs.FS, name string) []string {
	text, err := fs.ReadFile(repo, name)
	if err != nil {
		return nil
	}
	lines, fenced := strings.Split(string(text), "\n"), false
	for i, line := range lines {
		fence := strings.HasPrefix(strings.TrimSpace(line), "```")
		if fence || fenced {
			lines[i] = ""
		}
		fenced = fenced != fence
	}
	return lines
}

// slug returns the anchor that GitHub creates for a heading.
func slug(title string) string {
	title = regexp.MustCompile(`\[([^\]]*)\]\([^)]*\)`).ReplaceAllString(title, "$1")
	title = regexp.MustCompile(`[^\p{L}\p{N} _-]`).ReplaceAllString(strings.ToLower(title), "")
	return strings.ReplaceAll(title, " ", "-")
}

var (
	codeText   = regexp.MustCompile("(?s)```.*?```|`[^`\n]*`")
	makeCall   = regexp.MustCompile(`\bmake ((?:[a-z][a-z0-9-]*[ \t]*)+)(?:NAME=([a-z-]+))?`)
	makeTarget = regexp.MustCompile(`(?m)^([a-zA-Z][\w /-]*?)\s*:([^=]|$)`)
)

// checkTargets returns a message for each call of make in the code of a document whose target or NAME does not exist.
func checkTargets(repo fs.FS, document string) (out []string) {
	read := func(name string) string {
		text, _ := fs.ReadFile(repo, name) // a missing file has no targets and no names
		return string(text)
	}
	known := map[string]bool{}
	for _, m := range makeTarget.FindAllStringSubmatch(read("Makefile"), -1) {
		for name := range strings.FieldsSeq(m[1]) {
			known[name] = true
		}
	}
	for _, code := range codeText.FindAllString(read(document), -1) {
		for _, m := range makeCall.FindAllStringSubmatch(code, -1) {
			for name := range strings.FieldsSeq(m[1]) {
				if !known[name] {
					out = append(out, "make "+name+": no such target")
				}
			}
			target, name := strings.Fields(m[1])[0], m[2]
			isCase := strings.Contains(read("scripts/"+target+".sh"), name+") # ")
			isMeasurement := target == "measure" && strings.Contains(read("bench/measure/main.go"), `{"`+name+`", `)
			if name != "" && !isCase && !isMeasurement {
				out = append(out, m[0]+": no such name")
			}
		}
	}
	return out
}
