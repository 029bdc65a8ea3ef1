package documents

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// runExampleScript is a shell script that starts two workers of an example and then its client. If the example is "agent", it
// kills the worker that executes the agent's run. The client approves the refund, and waits for its result. If the
// example is "model" or "browser", it waits until the worker has freed its state. It ends with the shell function afterwards.
const runExampleScript = `
export PATH=$PWD/bin:$PATH
set -a; . ./.limpet-dev/env; set +a
out=$PWD
cd "$dir"
for name in $language-1 $language-2; do
	setsid $command worker $name > $out/$name.log 2>&1 &
	echo $! > $out/$name.pid
done
trap 'status=$?; kill -9 -- -$(cat $out/$language-1.pid) -$(cat $out/$language-2.pid) 2> /dev/null || true
	[ $status = 0 ] || tail -n 30 $out/$language-?.log' EXIT
wait_for() { # PATTERN COMMAND...: repeats a command until a line of its output matches, and prints this line
	local lines
	for _ in $(seq 1200); do
		lines=$("${@:2}" 2> /dev/null) || true
		grep -m 1 "$1" <<< "$lines" && return
		sleep 0.1
	done
	echo "no line of '${*:2}' matches '$1':
$lines" >&2
	exit 1
}
wait_for " $language-1 " limpet worker list --lease live
wait_for " $language-2 " limpet worker list --lease live
[ "$program" != model ] || limpet workflow set answer cleanup=free
echo y | $command > $out/output 2>&1 & client=$!
if [ "$program" = agent ]; then
	worker=$(wait_for "RUNNING.*$language-" limpet run list --workflow agent | grep -o "$language-[12]")
	kill -9 -- -$(cat $out/$worker.pid)
fi
wait $client || { cat $out/output; exit 1; }
[ "$program" != model ] || wait_for "COMPLETED.*$language-" limpet run list --workflow free
[ "$program" != browser ] || wait_for "COMPLETED.*$language-" limpet run list --workflow browser-free
cd $out; afterwards >> output
`

// TestExamples runs the programs in examples. The last line of each output that a page shows must be part of the real
// output. The lines before it can be incomplete, because the TypeScript SDK doesn't wait until streamed output is sent.
func TestExamples(t *testing.T) { //nolint:tparallel // the subtests share a cluster and its log files
	t.Parallel() // no other parallel test uses the default ports
	runExamples(t, false)
}

func TestExamples_Release(t *testing.T) { runExamples(t, true) }

// runExamples runs either the first workflow and the class in Go, or the other examples.
func runExamples(t *testing.T, others bool) {
	t.Helper()
	repository, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	languages := []struct{ name, dir, command, sdk string }{
		{"python", "examples/python", repository + "/.cache/venv/bin/python $program.py", ".cache/venv/bin/python"},
		{"typescript", "examples/typescript", "node --import tsx src/$program.ts", "examples/typescript/node_modules/tsx"},
		{"go", "examples/go-client", "go run ./$program", "client"},
	}
	for _, l := range languages {
		if _, err := os.Stat(filepath.Join(root, l.sdk)); err != nil {
			t.Skip("needs the SDKs that `scripts/sdk-test.sh --set-up` installs")
		}
	}
	c := newCheckout(t)
	c.start(t, plainCluster)
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	for _, e := range examples {
		for _, l := range languages {
			if isOther := e.program != "order" && e.program != "cart"; isOther != others || !slices.Contains(e.languages, l.name) {
				continue
			}
			t.Run(e.program+"/"+l.name, func(t *testing.T) {
				var afterwards, wantAfterwards []string
				if e.program == "order" && l.name == "python" {
					for _, block := range shellBlocks(readPage(t, "docs/classes/call-over-http.md")) {
						if curl := block[len(block)-1].text; !chatCall.MatchString(curl) {
							afterwards = append(afterwards, curl)
						}
					}
					wantAfterwards = []string{
						`"status":"COMPLETED","output":{"charge":{"paid":40},"reserve":{"shelf":"A7 (lamp)"},"ship":{"parcel":"P-1001"}}`,
						"_2.0.2.0\n" + `data: {"task":"ship","text":"packed"}`,
					}
				}
				c.run(t, c.dir, "afterwards() { :\n"+strings.Join(afterwards, "\n")+"\n}\nprogram="+e.program+" language="+l.name+" dir="+filepath.Join(repository, l.dir)+"\ncommand=\""+l.command+"\""+runExampleScript)
				var got []byte
				for _, log := range []string{"output", l.name + "-1.log", l.name + "-2.log"} {
					text, err := os.ReadFile(filepath.Join(c.dir, log))
					if err != nil {
						t.Fatal(err)
					}
					got = append(got, text...)
				}
				for _, want := range wantAfterwards {
					if !strings.Contains(string(got), want) {
						t.Errorf("the commands of docs/classes/call-over-http.md don't print %q:\n%s", want, got)
					}
				}
				for _, want := range programBlocks(readPage(t, e.page), "text") {
					lines := strings.Split(strings.TrimSpace(want), "\n")
					if !strings.Contains(words(string(got)), words(lines[len(lines)-1])) {
						t.Errorf("%s shows this output:\n%s\nbut the program printed:\n%s", e.page, want, got)
					}
				}
			})
		}
	}
}
