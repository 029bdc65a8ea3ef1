package documents

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// pythonProgram describes how to test a Python block of a page.
type pythonProgram struct {
	page  string
	block int // index among the Python blocks of the page
	// continuation is the index of a later block that uses the names of this block, or 0. It is saved as continuation.py.
	continuation int
	// chatPage is a page whose first Python block is saved as chat.py and room.py, or "".
	chatPage string
	// usesChat is true if the program is a caller, which needs chat.py as the worker.
	usesChat bool
	// nodes is the size of the cluster. The default is one node.
	nodes int
	// use is a shell script that runs when the program's worker is live. If the program has no worker, the script runs
	// when the program has ended. The page's calls of the class Chat with curl are in curl.sh.
	use string
	// want is part of the output of use.
	want string
	// isForRelease is true if the program shows an option of the published SDK, which rarely changes.
	isForRelease bool
}

// pythonPrograms lists the Python blocks that TestExamples doesn't run. The slowest come first.
var pythonPrograms = []pythonProgram{
	{page: "docs/workflows/test.md", isForRelease: true, want: "2 passed", use: `
		cp $REPOSITORY/examples/python/order.py .
		echo 'def test_leader(limpet_cluster):
			limpet_cluster.run("lab", "kill", "leader")
			test_an_order_survives_a_failed_payment(limpet_cluster)' >> program.py
		python -m pytest -p pytest_limpet --limpet-nodes 3 program.py`},
	{page: "docs/classes/test.md", chatPage: "docs/classes/classes.md", want: "2 passed", use: `python -m pytest -p pytest_limpet program.py`},
	{page: "docs/workflows/quickstart.md", want: " PINNED ", use: `
		limpet run trigger translate --wait | grep bonjour > /dev/null
		limpet run get $(await_run --workflow look-up)`},
	// The worker in Go continues the conversation of the killed worker in Python, also after the death of the leader.
	{page: "docs/classes/quickstart-python.md", nodes: 3, want: `["hello","again","still there?"]`, use: `
		go -C $REPOSITORY build -o $PWD/chat ./examples/go-client/chat
		limpet call chat/conv-17 say hello
		kill -9 $(cat worker.pid)
		./chat > go.log 2>&1 &
		trap "kill $!" EXIT
		limpet call chat/conv-17 say again
		limpet lab kill leader
		limpet call chat/conv-17 say "still there?"
		limpet key get chat/conv-17`},
	{page: "docs/workflows/durable-tasks.md", isForRelease: true, want: "Limpet 1.0 is here", use: `
		run=$(limpet run trigger publish)
		limpet event push decided --scope $run --payload '{"ok": true}'
		result $run`},
	{page: "docs/workflows/durable-tasks.md", isForRelease: true, block: 1, want: "hello", use: `
		run=$(limpet run trigger chat)
		for text in hello bye; do limpet event push message --scope $run --payload '{"text": "'$text'"}' > /dev/null; done
		result $run`},
	{page: "docs/workflows/durable-tasks.md", isForRelease: true, block: 2, want: "released", use: `
		paid=$(limpet run trigger payment)
		limpet event push paid --scope $paid --payload '{"card": "visa"}'
		result $paid | grep visa
		run=$(limpet run trigger booking)
		limpet run cancel $(await_run --workflow payment --status RUNNING)
		result $run`},
	{page: "docs/classes/classes.md", continuation: 1, chatPage: "docs/classes/classes.md", want: "['hello']\nI heard: goodbye\n['hello', 'goodbye']", use: `
		bash curl.sh | grep -F '"output":["hello"]'
		python continuation.py`},
	{page: "docs/classes/state-and-timers.md", want: "['lamp', 'rug'] None", use: `
		python -c 'if True:
			import time
			from limpet.blocking import call, read_state
			from program import Cart
			for item in "lamp", "rug": call(Cart.key("ann").add, item)
			while not read_state(Cart, "ann").reminders: time.sleep(0.05)
			print(call(Cart.key("ann").check_out), read_state(Cart, "ann"))'`},
	{page: "docs/classes/change-the-states-shape.md", want: "{'rug': 1}", use: `python -c 'from program import Basket; print(Basket(items=["rug"]).amounts)'`},
	{page: "docs/classes/stored-lists.md", continuation: 1, want: `["old","new","newer"]`, use: `
		limpet call chat/16 say hello | grep hello
		(sed '/^class Memory/,$d' program.py; cat continuation.py; echo 'app.worker("newer").start()') > newer.py
		kill -9 $(cat worker.pid)
		python newer.py > newer.log 2>&1 &
		trap "kill $!" EXIT
		echo '{"class":"chat","key":"17","state":{"lines":["old"]}}' | limpet key import
		for text in new newer; do limpet call chat/17 say $text; done
		limpet key export chat | grep -F '"lines":[]'`},
	{page: "docs/classes/folders.md", want: "?? notes.txt", use: `
		limpet call workspace/ada/shop write_notes hello
		test "$(cat "$(find "$LIMPET_DISK" -mindepth 3 -maxdepth 3 -name '*.json' -exec grep -lF '"key":"ada/shop"' {} + | sed 's/.json$//')/notes.txt")" = hello`},
	{page: "docs/classes/ports.md", want: "<h1>Hello</h1>", use: `
		limpet call site/ada write '<h1>Hello</h1>'
		curl -H "Authorization: Bearer $HATCHET_CLIENT_TOKEN" $LIMPET_URL/api/v1/port/site/ada/web/index.html`},
	{page: "docs/classes/resources.md", want: "huge holds 20 GB", use: `
		for key in large small huge; do limpet call model/$key describe; done
		limpet class get model
		test "$(limpet key list --space model --no-headers | grep -o 'small\|large\|huge' | sort -u | xargs)" = "huge small"`},
	{page: "docs/classes/stored-lists.md", continuation: 2, want: `"text": "hello"`, use: `
		limpet call chat/17 say hello
		kill -9 $(cat worker.pid)
		start_continuation
		limpet call chat/17 history`},
	{page: "docs/classes/steps.md", continuation: 1, want: "tool > pay", use: `
		limpet call support/ann refund lamp | grep 'paid '
		start_continuation
		limpet call agent/ann refund 40 | grep 'paid 40'
		limpet run steps $(await_run --workflow agent.refund)`},
	{page: "docs/classes/steps.md", continuation: 2, want: "you have said hello", use: `
		start_continuation
		limpet call agent/ann say hello`},
	{page: "docs/classes/live-sessions.md", want: "{'step': 1} stopped True", use: `
		python -c 'if True:
			from limpet.blocking import call, start
			from program import Job
			counting = start(Job.key("a").count)
			first = next(iter(counting))
			call(Job.key("a").stop)
			print(first.value, counting.result(), counting.instance().is_new)'`},
	{page: "docs/classes/watch-a-key.md", continuation: 1, want: "event {'line': 'host: hello'}", use: `cp program.py room.py; python continuation.py`},
	{page: "docs/classes/tickets.md", chatPage: "docs/classes/watch-a-key.md", usesChat: true, want: `"lines":["ada: hi"]`, use: `
		python -c 'if True:
			import asyncio, base64, json, program
			ticket = asyncio.run(program.ticket(None)).text
			print(ticket, json.loads(base64.urlsafe_b64decode(ticket.split(".")[1] + "=="))["url"])' > ticket
		read ticket url < ticket
		curl -sf -H "Authorization: Bearer $ticket" -H 'Origin: http://localhost:8000' $url/api/v1/call/room/lobby/say -d '"hi"'
		curl -sf -H "Authorization: Bearer $ticket" -X POST $url/api/v1/call/room/lobby/show`},
	{page: "docs/classes/call-from-a-web-backend.md", chatPage: "docs/classes/classes.md", usesChat: true, use: `python $REPOSITORY/tests/documents/testdata/call_backend.py`, want: `{"history": ["hello", "again"]}`},
	{page: "docs/workflows/batch-tasks.md", isForRelease: true, use: `limpet run trigger embed --input '{"model": "small", "words": "four"}' --wait`, want: "length"},
	{page: "docs/workflows/concurrency-limits.md", isForRelease: true, use: `limpet run trigger answer --input '{"user_id": "a", "text": "why"}' --wait`, want: "You asked: why"},
	{page: "docs/workflows/events-and-filters.md", isForRelease: true, want: "minimum", use: `
		limpet event push order:placed --payload '{"amount": 250}' --scope eu > /dev/null
		result $(await_run --workflow invoice)`},
	{page: "docs/workflows/idempotency-keys.md", isForRelease: true, want: "paid", use: `
		result $(python -c 'from program import pay_once; (run,) = {pay_once("17"), pay_once("17")}; print(run)')`},
	{page: "docs/workflows/rate-limits.md", isForRelease: true, continuation: 1, want: "42", use: `
		limpet run trigger ask --input '{"user_id": "a", "tokens": 1, "paid": false}' --wait
		python -c "from program import *; $(cat continuation.py)"`},
	{page: "docs/workflows/schedules.md", isForRelease: true, use: `limpet run trigger report --wait`, want: "scheduled_at"},
	{page: "docs/workflows/sdk-compatibility.md", isForRelease: true, want: "the API is busy", use: `
		run=$(limpet run trigger sync)
		until limpet run get $run --events | grep busy; do sleep 0.1; done`},
	{page: "docs/workflows/topics.md", isForRelease: true, use: `python program.py`, want: "first reader: Hello\nsecond reader: How can I help?\nsecond reader: Goodbye"},
	{page: "docs/workflows/webhooks.md", isForRelease: true, use: `limpet webhook list`, want: "STRIPE"},
}

// pythonShell is shell code at the beginning of each script of TestPythonPrograms.
const pythonShell = `set -a; . ./.limpet-dev/env; set +a
await_run() { # FLAG...: prints the ID of the first run that the flags select
	until limpet run list --no-headers "$@" | grep -o -m 1 '^[0-9a-f-]\{8,\}'; do sleep 0.1; done
}
start_continuation() { # starts a worker that has the continuation instead of the program's classes
	(sed '/^@app.stateful/,$d' program.py; cat continuation.py; echo 'app.worker("continuation").start()') > continued.py
	python continued.py > continued.log 2>&1 &
	trap "kill -9 $!" EXIT # a worker that is still draining could join the next test's cluster
	until grep -qs 'waiting for tasks' continued.log; do kill -0 $! || { cat continued.log; exit 1; }; sleep 0.1; done
}
result() { # RUN: waits for the end of a run, and prints its outputs and errors
	limpet run trace $1 --watch=1s > /dev/null
	limpet run get $1 -o json
}
`

// TestEveryPythonBlockIsTested finds Python blocks that neither TestPythonPrograms nor TestExamples runs.
func TestEveryPythonBlockIsTested(t *testing.T) {
	hasExample := map[string]bool{
		"examples/chat/alternatives.md": true, // tests/examples checks its programs
		"docs/classes/ai-agent.md":      true, // tests/examples runs its programs
		"docs/classes/use-chat.md":      true, // the same
		"README.md":                     true, // it has a part of examples/coder
	}
	for _, e := range examples {
		hasExample[e.page] = true // TestPagesShowTheExamples compares all blocks of the page with the files
	}
	for page := range agentRecipes {
		hasExample[page] = true // tests/libraries/ai runs its program
	}
	for _, page := range userDocuments(t) {
		for i := range programBlocks(readPage(t, page), "python") {
			isListed := slices.ContainsFunc(pythonPrograms, func(p pythonProgram) bool {
				return p.page == page && (p.block == i || p.continuation == i && i > 0)
			})
			if !isListed && !hasExample[page] && !isRecipe(page) {
				t.Errorf("no test runs the Python block %d of %s: add it to pythonPrograms", i, page)
			}
		}
	}
}

// TestPythonPrograms runs the Python programs of the pages with the SDK 2. Each has its own node, because several pages
// use the same names for workflows.
func TestPythonPrograms(t *testing.T) {
	t.Parallel()
	runPythonPrograms(t, false)
}

func TestPythonPrograms_Release(t *testing.T) { runPythonPrograms(t, true) }

// runPythonPrograms runs the programs whose field isForRelease has the given value.
func runPythonPrograms(t *testing.T, isForRelease bool) {
	t.Helper()
	env := scriptEnvironment(t)

	// The programs mostly wait, so more of them run at a time than t.Parallel would allow.
	slots := make(chan struct{}, 4)
	var wg sync.WaitGroup
	for _, p := range pythonPrograms {
		if p.isForRelease != isForRelease {
			continue
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			t.Run(fmt.Sprint(strings.ReplaceAll(p.page, "/", "-"), "-", p.block), func(t *testing.T) {
				p.run(scriptDir{t: t, path: t.TempDir(), env: env})
			})
		})
	}
	wg.Wait()
}

// scriptEnvironment returns the environment for scripts that use limpet and the Python library.
func scriptEnvironment(t *testing.T) []string {
	t.Helper()
	venv, err := filepath.Abs(filepath.Join(root, ".cache/venv/bin"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(venv); err != nil {
		t.Skip("needs the SDK that `scripts/sdk-test.sh --set-up` installs")
	}
	program, err := testkit.BuildProgram(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	if err := os.Symlink(program, filepath.Join(bin, "limpet")); err != nil {
		t.Fatal(err)
	}
	return append(environmentWithoutSettings(), "PATH="+bin+":"+venv+":"+os.Getenv("PATH"), "STRIPE_SECRET=s3cret", "REPOSITORY="+filepath.Join(venv, "../../.."),
		"PYTHONPATH="+filepath.Join(venv, "../../../sdk/python")+":"+filepath.Join(venv, "../../pytest"))
}

// run starts a node and the program in dir, and uses the program.
func (p pythonProgram) run(dir scriptDir) {
	t := dir.t
	blocks := programBlocks(readPage(t, p.page), "python")
	if max(p.block, p.continuation) >= len(blocks) {
		t.Fatalf("%s has only %d Python blocks: update pythonPrograms", p.page, len(blocks))
	}
	port := testkit.FreePorts(t)
	files := map[string]string{"program.py": blocks[p.block], "continuation.py": blocks[p.continuation]}
	if p.chatPage != "" {
		files["chat.py"] = programBlocks(readPage(t, p.chatPage), "python")[0]
		files["room.py"] = files["chat.py"]
	}
	if err := os.Mkdir(filepath.Join(dir.path, "public"), 0o700); err != nil { // for a backend's static files
		t.Fatal(err)
	}
	for _, c := range slices.Concat(shellBlocks(readPage(t, p.page))...) {
		if chatCall.MatchString(c.text) {
			files["curl.sh"] += c.text + "\n"
		}
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir.path, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	dir.start("cluster", syscall.SIGINT, fmt.Sprintf("exec limpet dev --data-dir .limpet-dev --nodes %d --base-port %d", max(p.nodes, 1), port))
	dir.await(`[ -s .limpet-dev/env ] && limpet cluster status`)
	worker := "program.py"
	if p.usesChat {
		worker = "chat.py"
	}
	if strings.Contains(files[worker], ".worker(") && !strings.Contains(files[worker], "def test_") {
		dir.start("worker", syscall.SIGKILL, pythonShell+`python `+worker+` worker-1 & echo $! > worker.pid; wait; touch exited`)
		dir.await(`[ -e exited ] || [ -n "$(limpet worker list --lease live --no-headers)" ]`)
		dir.run(`[ ! -e exited ]`)
	} else {
		dir.run(pythonShell + `python program.py`)
	}
	if got := dir.run(pythonShell + p.use); !strings.Contains(got, p.want) {
		t.Errorf("%s\nprinted:\n%s\nwant %q in it", p.use, got, p.want)
	}
}
