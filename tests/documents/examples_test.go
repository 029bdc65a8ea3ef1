package documents

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// examples lists the pages that teach with a program in examples, and show its output. Most programs exist in several
// languages, and a page links to those that it doesn't show.
var examples = []struct {
	page, program string
	languages     []string
	whole         []string // files that the page shows in full
	excerpts      string   // file of which the page shows parts, or ""
}{
	{"docs/workflows/write-a-workflow.md", "order", []string{"python", "typescript"}, []string{"examples/python/order.py", "examples/typescript/src/order.ts"}, ""},
	{"docs/workflows/sticky-keys.md", "browser", []string{"python", "typescript", "go"}, []string{"examples/python/browser.py"}, "examples/python/fenced.py"},
	{"examples/go-client/README.md", "cart", []string{"go"}, nil, ""},
	{"docs/workflows/cleanup-runs.md", "model", []string{"python", "typescript"}, []string{"examples/python/model.py"}, ""},
	{"docs/workflows/wait-for-approval.md", "agent", []string{"python", "typescript"}, []string{"examples/python/agent.py"}, ""},
}

// agentRecipes maps the recipes for agent libraries to their programs. They exist only in Python, and need libraries that
// the environment of these tests lacks, so tests/libraries/ai runs them.
var agentRecipes = map[string]string{
	"docs/classes/recipes/openai-agents.md": "examples/agent-recipes/openai_agents.py",
	"docs/classes/recipes/langgraph.md":     "examples/agent-recipes/langgraph_agent.py",
	"docs/classes/recipes/mcp-server.md":    "examples/agent-recipes/mcp_server.py",
}

func TestAgentRecipesShowTheirPrograms(t *testing.T) {
	for page, file := range agentRecipes {
		if !slices.Equal(programBlocks(readPage(t, page), "python"), []string{readPage(t, file)}) {
			t.Errorf("%s differs from %s: copy the file into the page", page, file)
		}
	}
}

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
	for _, e := range examples {
		page := readPage(t, e.page)
		blocks := slices.Concat(programBlocks(page, "python"), programBlocks(page, "typescript"), programBlocks(page, "go"))
		for _, file := range e.whole {
			i := slices.Index(blocks, readPage(t, file))
			if i < 0 {
				t.Fatalf("%s doesn't show %s: copy the file into the page", e.page, file)
			}
			blocks = slices.Delete(blocks, i, i+1)
		}
		for _, block := range blocks {
			if e.excerpts == "" || !strings.Contains(readPage(t, e.excerpts), block) {
				t.Errorf("%s has code that is not in its examples:\n%s", e.page, block)
			}
		}
	}
}

// TestFirstPagesShowTheSamePrograms compares the blocks of the first pages with files that other tests run. So chat.py is
// the same program wherever a user meets it.
func TestFirstPagesShowTheSamePrograms(t *testing.T) {
	const chat, translate, typescript = "examples/python/chat.py", "examples/python/translate.py", "sdk/typescript/examples/"
	for _, c := range []struct {
		page, language string
		block          int
		file           string
		isExcerpt      bool
	}{
		{"README.md", "python", 0, "examples/coder/coder.py", true},
		{"docs/classes/quickstart-python.md", "python", 0, chat, false},
		{"docs/workflows/quickstart.md", "python", 0, translate, false},
		{"docs/classes/quickstart-typescript.md", "typescript", 0, typescript + "chat.mts", false},
		{"docs/classes/quickstart-typescript.md", "typescript", 1, typescript + "worker.mts", false},
		{"docs/workflows/quickstart.md", "typescript", 0, typescript + "translate.mts", false},
		{"docs/classes/classes.md", "python", 0, chat, false},
		{"docs/classes/classes.md", "typescript", 0, typescript + "chat.mts", false},
		{"docs/classes/classes.md", "typescript", 1, typescript + "worker.mts", false},
		{"docs/classes/classes.md", "typescript", 2, typescript + "client.mts", false},
		{"docs/classes/classes-in-go.md", "go", 0, "examples/go-client/chat/main.go", false},
		{"docs/classes/classes-in-go.md", "go", 1, "examples/go-client/cart/main.go", true},
		{"docs/classes/ai-agent.md", "python", 0, "examples/conversation/support.py", false},
		{"docs/classes/ai-agent.md", "python", 1, "examples/conversation/approval.py", true},
		{"docs/classes/use-chat.md", "python", 0, "examples/conversation/conversation.py", false},
		{"docs/classes/use-chat.md", "python", 1, "examples/conversation/backend.py", true},
		{"docs/classes/ai-agent.md", "typescript", 0, "examples/conversation/support.mts", false},
		{"docs/classes/test.md", "typescript", 0, typescript + "chat.test.mts", false},
		{"docs/classes/test.md", "go", 0, "examples/go-client/cart/main_test.go", true},
	} {
		blocks, file := programBlocks(readPage(t, c.page), c.language), readPage(t, c.file)
		if c.block >= len(blocks) || !strings.Contains(file, blocks[c.block]) || !c.isExcerpt && blocks[c.block] != file {
			t.Errorf("the %s block %d of %s differs from %s: copy the file into the page", c.language, c.block, c.page, c.file)
		}
	}
}
