package documents

import (
	"regexp"
	"strings"
)

// chatCall matches the commands that call the class in docs/classes/classes.md.
var chatCall = regexp.MustCompile(`^curl .*/api/v1/call/chat/conv-17/say$`)

// skippedCommands lists the commands that TestCommands doesn't run. The reason names the test that covers them instead, or says
// why no test can run them.
var skippedCommands = []struct {
	command *regexp.Regexp
	reason  string
}{
	{regexp.MustCompile(`^make build$`), "TestCommands builds the program before the first page"},
	{regexp.MustCompile(`^(pip|npm) (install|init) `), "tests/packages checks the packages"},
	{regexp.MustCompile(`^npx limpet `), "make trial NAME=packages, and examples.test.mts of the TypeScript library"},
	{regexp.MustCompile(`^make (test|long-test|sim-test)\b|^go test `), "these are test suites"},
	{regexp.MustCompile(`\bnpm (ci|start|run worker)\b|^python3 -m venv|^\. \.venv/|\.venv/bin/python |^python |^npx tsx |^node --import tsx |^gem install|^ruby |^go (-C examples/go )?run `), "TestExamples, scripts/sdk-test.sh and make suite NAME=conversation run the examples"},
	{regexp.MustCompile(`^limpet (run trigger (agent|chat|translate)|call chat/conv-17|workflow set answer)\b`), "TestExamples and TestPythonPrograms"},
	{regexp.MustCompile(`^limpet (run release-key|workflow (un)?pause|workflow delete|rate-limit (pause|resume)) `), "they need an object that an earlier page has not created; the tests of cmd/limpet run them"},
	{regexp.MustCompile(`^curl .*/api/v1/call/order$`), "TestExamples"},
	{chatCall, "TestPythonPrograms"},
	{regexp.MustCompile(`/site/ada/web/|^limpet call (site/ada|model/\w+) |^limpet class get model\b`), "TestPythonPrograms"},
	{regexp.MustCompile(`^make (suite|trial)\b|/call/(chat|interpreter|shopper)/ada/`), "make suite NAME=examples"},
	{regexp.MustCompile(`^make (coder|deps NAME=coder)\b|^(export )?CODER_MODEL=`), "make suite NAME=coder"},
	{regexp.MustCompile(`^docker `), "the tests don't assume a container engine"},
	{regexp.MustCompile(`^p?kill `), "it would stop workers of other tests; the fault lab kills workers by process ID"},
	{regexp.MustCompile(`^limpet top$`), "it needs a terminal; cmd/limpet tests it with one"},
	{regexp.MustCompile(`^limpet agent .* -- `), "the fault lab runs workers under agents"},
	{regexp.MustCompile(`\blimpet lab run `), "make trial NAME=lab"},
	{regexp.MustCompile(`\blimpet bench `), "make measure NAME=workloads"},
	{regexp.MustCompile(`^sudo (-u limpet )?limpet (recover|snapshot restore) |s3://`), "make trial NAME=restore, and the tests of cluster/backup"},
	{regexp.MustCompile(`^(apt|kubectl|helm|systemctl|chown) `), "it changes the machine; make suite NAME=deploy checks the files"},
	{regexp.MustCompile(`^export LIMPET_ADDR=10|--token-file /var/lib/limpet/|^limpet tls cert proxy=`), "TestThreeMachines"},
}

// isSkipped reports whether an entry of skippedCommands matches a command.
func isSkipped(c command) bool {
	text := strings.ReplaceAll(c.text, "bin/limpet", "limpet")
	for _, s := range skippedCommands {
		if s.command.MatchString(text) {
			return true
		}
	}
	return false
}
