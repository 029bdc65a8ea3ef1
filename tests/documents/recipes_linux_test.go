package documents

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// isRecipe reports whether TestRecipes runs the page's commands.
func isRecipe(page string) bool {
	return path.Dir(page) == "docs/classes/recipes" && agentRecipes[page] == ""
}

func recipePages(t *testing.T) []string {
	t.Helper()
	pages := slices.DeleteFunc(userDocuments(t), func(page string) bool { return !isRecipe(page) })
	if len(pages) == 0 {
		t.Fatal("there are no recipes")
	}
	return pages
}

// recipeWorkers has a script for each language, which serves all recipes in one process.
var recipeWorkers = map[string]string{
	"python": `PYTHONPATH=$PYTHONPATH:$REPOSITORY/examples/python/recipes exec python -u -B -c 'if True:
		import asyncio, contextlib, importlib, os, pathlib
		async def serve():
			async with contextlib.AsyncExitStack() as workers:
				for file in pathlib.Path(os.environ["REPOSITORY"], "examples/python/recipes").glob("*.py"):
					await workers.enter_async_context(importlib.import_module(file.stem).app.worker(file.stem))
				await asyncio.Future()
		asyncio.run(serve())'`,
	"typescript": `cd $REPOSITORY/sdk/typescript; exec node --import tsx --input-type module -e '
		for (const file of (await import("node:fs")).readdirSync("examples/recipes")) {
			(await import("./examples/recipes/" + file)).app.worker(file).start();
		}'`,
	"go": `go -C $REPOSITORY build -o $PWD/recipes ./examples/go-client/recipes; exec ./recipes`,
}

// promptedCommand matches a command in a console block, and its output.
var promptedCommand = regexp.MustCompile("(?m)^\\$ (.*)\n((?:[^$`].*\n)*)")

// TestRecipes runs the commands of each recipe with the program in each language, and compares their output with the page.
// Then four callers use each recipe at once, and one of them calls any method with any argument.
// The tests of the libraries try the failures of these programs.
func TestRecipes(t *testing.T) {
	t.Parallel()
	env, pages := append(scriptEnvironment(t), "LIMPET_COMPANION=false"), recipePages(t)
	const classes = 9 // the outbox has two
	withoutSpaces := func(text string) string { return strings.Join(strings.Fields(text), "") }
	for language, worker := range recipeWorkers {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			if _, err := os.Stat(path.Join(root, "sdk/typescript/dist")); err != nil && language == "typescript" {
				t.Skip("needs the library that `make deps NAME=typescript` builds")
			}
			dir := scriptDir{t: t, path: t.TempDir(), env: env}
			dir.start("cluster", syscall.SIGINT, fmt.Sprint("exec limpet dev --data-dir .limpet-dev --nodes 1 --base-port ", testkit.FreePorts(t)))
			dir.await(`[ -s .limpet-dev/env ] && limpet cluster status`)
			dir.start("worker", syscall.SIGKILL, pythonShell+worker)
			dir.await(fmt.Sprintf(`[ $(limpet class list --no-headers | wc -l) = %d ]`, classes))
			for _, page := range pages {
				commands := promptedCommand.FindAllStringSubmatch(readPage(t, page), -1)
				if len(commands) == 0 {
					t.Errorf("%s has no commands", page)
				}
				for _, c := range commands {
					if got := dir.run("(" + c[1] + ") 2>> worker.log"); withoutSpaces(got) != withoutSpaces(c[2]) {
						t.Errorf("%s: %s\nprinted %s\nwant %s", page, c[1], got, c[2])
					}
					// A person is slower than the timers that are due at once.
					if name := path.Base(page); name == "pay-once.md" || name == "outbox.md" {
						dir.await(`keys=$(limpet key export order && limpet key export customer) && [[ $keys != *'"timers"'* ]]`)
					}
				}
			}
			playRecipes(t, dir, pages)
		})
	}
}

func TestRecipesShowTheirPrograms(t *testing.T) {
	for _, page := range recipePages(t) {
		text, name := readPage(t, page), strings.TrimSuffix(path.Base(page), ".md")
		for language, file := range map[string]string{
			"python":     "examples/python/recipes/" + strings.ReplaceAll(name, "-", "_") + ".py",
			"typescript": "sdk/typescript/examples/recipes/" + name + ".mts",
		} {
			if !slices.Equal(programBlocks(text, language), []string{readPage(t, file)}) {
				t.Errorf("%s differs from %s: copy the file into the page", page, file)
			}
		}
	}
}
