package handbook_test

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/limpet-dev/limpet/docs"
	"github.com/limpet-dev/limpet/transport/handbook"
)

var hitPattern = regexp.MustCompile(`<li><a href="/docs/([^"]*)">[^<]*</a>(?: <span class="of">|\n<p>)`)

// search returns the links of the hits for a query, without the handbook's prefix.
func search(t *testing.T, h http.Handler, query string) (links []string) {
	t.Helper()
	code, body := get(t, h, handbook.Prefix+"?q="+url.QueryEscape(query))
	if code != http.StatusOK {
		t.Fatalf("%q: HTTP %d", query, code)
	}
	for _, m := range hitPattern.FindAllStringSubmatch(body, -1) {
		links = append(links, m[1])
	}
	return links
}

func TestSearchAnswersQuestions(t *testing.T) {
	questions, err := os.ReadFile("testdata/questions.txt")
	if err != nil {
		t.Fatal(err)
	}
	h := handbook.New(docs.Pages)
	for line := range strings.Lines(string(questions)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		question, answers, _ := strings.Cut(line, " -> ")
		hits := search(t, h, question)
		hits = hits[:min(len(hits), 3)]
		hasAnswer := slices.ContainsFunc(hits, func(link string) bool {
			page, _, _ := strings.Cut(link, "#")
			return slices.Contains(strings.Fields(answers), page)
		})
		if !hasAnswer {
			t.Errorf("%q: the first hits are %q, want one of %q", question, hits, strings.Fields(answers))
		}
	}
}

func TestTopicsBelongToSections(t *testing.T) {
	topics, err := os.ReadFile("topics.txt")
	if err != nil {
		t.Fatal(err)
	}
	h := handbook.New(docs.Pages)
	for line := range strings.Lines(string(topics)) {
		if link, phrases, _ := strings.Cut(line, ": "); !strings.HasPrefix(line, "#") && !slices.Contains(search(t, h, phrases), link) {
			t.Errorf("a search for the topics of %q doesn't find it: has its page or heading changed?", link)
		}
	}
}

func TestSearchFindsSection(t *testing.T) {
	h := handbook.New(docs.Pages)
	for query, want := range map[string]string{
		"lost quorum":     "cluster/add-remove-and-recover-nodes#recover-from-a-lost-quorum",
		"restore backup":  "cluster/back-up-and-restore#restore",
		"on_lost":         "workflows/sticky-workflows#when-the-state-is-gone",
		"soft-patience":   "reference/settings",
		"ROLLING upgrade": "cluster/restart-and-upgrade#upgrade",
	} {
		if hits := search(t, h, query); !slices.Contains(hits, want) {
			t.Errorf("%q: got %q, want %s among them", query, hits, want)
		}
	}
}

func TestOrderOfHits(t *testing.T) {
	for _, c := range []struct {
		name, query string
		pages       map[string]string
		want        []string
	}{
		{"an unknown word finds nothing", "how do I knit", map[string]string{"a": "# A\n\nhow do I"}, nil},
		{"an unknown word hides nothing", "knit lease", map[string]string{"a": "# A\n\nlease"}, []string{"a"}},
		{"only stop words", "until", map[string]string{"a": "# A\n\nlease", "b": "# B\n\nuntil"}, []string{"b"}},
		{"stop words break a tie", "pay now", map[string]string{"a": "# A\n\npay one", "b": "# B\n\npay now"}, []string{"b", "a"}},
		{"more words first", "pin fence", map[string]string{"a": "# A\n\npin lease", "b": "# B\n\npin fence"}, []string{"b", "a"}},
		{"pairs first", "pin fence", map[string]string{"a": "# A\n\nfence a pin", "b": "# B\n\npin a fence"}, []string{"b", "a"}},
		{"a known name counts once", "warm-up pin", map[string]string{"a": "# Pin", "b": "# B\n\nwarm-up"}, []string{"a", "b"}},
		{"an unknown name is split", "pin-lease", map[string]string{"a": "# A\n\nlease"}, []string{"a"}},
		{
			"pages with more words first", "pin fence",
			map[string]string{"a": "# A\n\npin", "b": "# B\n\npin\n\n## X\n\nfence", "c": "# C\n\nfence"},
			[]string{"b", "a", "c", "b#x"},
		},
		{"rare words first", "pin key", map[string]string{"a": "# A\n\npin", "b": "# B\n\npin", "c": "# C\n\nkey"}, []string{"c", "a", "b"}},
		{"more matches first", "pin", map[string]string{"a": "# A\n\npin key", "b": "# B\n\npin pin"}, []string{"b", "a"}},
		{"never the end of a word", "lease", map[string]string{"a": "# A\n\nrelease"}, nil},
		{"headings first", "pin", map[string]string{"a": "# A\n\npin", "b": "# Pin\n\nkey"}, []string{"b", "a"}},
		{"subheadings first", "pin", map[string]string{"a": "# A\n\npin pin", "b": "# B\n\n## Pin\n\nkey"}, []string{"b#pin", "a"}},
		{
			"other forms, synonyms, longer words", "kill",
			map[string]string{"a": "# A\n\nkilljoy", "b": "# B\n\ncrashed", "c": "# C\n\nkilling"},
			[]string{"c", "b", "a"},
		},
		{"code last", "pin", map[string]string{"a": "# A\n\n```\npin pin\n```", "b": "# B\n\npin"}, []string{"b", "a"}},
		{"the reference last", "pin", map[string]string{"reference/a": "# A\n\npin", "z": "# Z\n\npin"}, []string{"z", "reference/a"}},
		{"recipes first", "pin", map[string]string{"a": "# A\n\npin", "classes/recipes/z": "# Z\n\npin"}, []string{"classes/recipes/z", "a"}},
		{"several pages first", "pin", map[string]string{"a": "# A\n\npin\n\n## X\n\npin", "b": "# B\n\npin"}, []string{"a", "b", "a#x"}},
		{"never the index", "pin", map[string]string{"index": "# Pin"}, nil},
	} {
		files := fstest.MapFS{}
		for name, text := range c.pages {
			files[name+".md"] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := search(t, handbook.New(files), c.query); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// A search must not depend on the searches before it. It returns up to 20 sections.
func TestSearchesAreIndependent(t *testing.T) {
	text := []byte("# Page\n")
	for i := range 24 {
		text = fmt.Appendf(text, "\n## Part %d\n\nlease %s\n", i, []string{"pin", "fence", "pin fence"}[i%3])
	}
	files := fstest.MapFS{"a.md": {Data: text}}
	h := handbook.New(files)
	for range 3 {
		for query, count := range map[string]int{"lease": 20, "pin": 16, "fen": 16, "quorum": 0} {
			got, want := search(t, h, query), search(t, handbook.New(files), query)
			if len(got) != count || !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want the %d sections %q", query, got, count, want)
			}
		}
	}
}

func TestSearchHitShowsTheWordsAroundTheFirstMatch(t *testing.T) {
	filler := func(words int) string { return strings.Repeat("something ", words) }
	for _, c := range []struct{ text, query, want string }{
		{"A Pin\nand a lease.\n\nMore.", "lease+pin", "A <mark>Pin</mark> and a lease. More."},
		{"Only the heading matches.", "rules", "<mark></mark>Only the heading matches."},
		{"İİİİ pin", "pin", "İİİİ <mark>pin</mark>"},
		{"a b c d e f g h", strings.Repeat("b+", 24) + "a", "a <mark>b</mark> c d e f g h"},
		{"A crash, or a kill.", "kill", "A crash, or a <mark>kill</mark>."},
		{"Set max_keys higher.", "key", "Set <mark>max_keys</mark> higher."},
		{filler(20) + "a pin. " + filler(20), "pin", "… " + filler(11) + "a <mark>pin</mark>. " + filler(11) + "…"},
	} {
		_, body := get(t, handbook.New(fstest.MapFS{"p.md": {Data: []byte("# Rules\n\n" + c.text)}}), "/docs/?q="+c.query)
		if !strings.Contains(body, "<p>"+c.want+"</p>") {
			t.Errorf("%s: want %s in\n%s", c.query, c.want, body)
		}
	}
}
