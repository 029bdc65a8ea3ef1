package documents

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// Command lines that start a development cluster and run until they are interrupted.
const (
	plainCluster = "make run"
	demoCluster  = "limpet dev --demo"
)

// clusterStartedBy returns plainCluster or demoCluster if a command starts such a cluster. Otherwise, it returns "".
func clusterStartedBy(command string) string {
	switch strings.Replace(strings.TrimPrefix(command, "bin/"), " --nodes 3", "", 1) {
	case "make run", "limpet dev":
		return plainCluster
	case "limpet dev --demo":
		return demoCluster
	}
	return ""
}

// commandReplacements lists changes to the commands of the pages. They replace placeholders, and adapt paths and times to the
// test.
var commandReplacements = []struct {
	old *regexp.Regexp
	new string
}{
	{regexp.MustCompile(`\bRUN\b`), `"$$RUN"`},
	{regexp.MustCompile(`\bWORKFLOW\b`), "idle"},
	{regexp.MustCompile(`\bW\b`), "gpu-2"},
	{regexp.MustCompile(`/(srv|etc/limpet)\b`), "$1"},
	{regexp.MustCompile(`^find /var/lib/work\b`), "mkdir -p work && find work"}, // TestPythonPrograms searches a real disk
	{regexp.MustCompile(`env; set \+a$`), "env && set +a"},                      // otherwise, the exit code hides that the file is missing
	{regexp.MustCompile(`\bsleep 20$`), "sleep 1"},
}

// shellFunctions is shell code at the beginning of each script. Its functions store the id of a run in the variable RUN, for
// the next command of the page.
const shellFunctions = `
export PATH=$PWD/bin:$PATH
running_run() { # on gpu-1, because pages stop or drain gpu-2
	limpet run get "${RUN:-none}" --no-headers 2>/dev/null | grep -q RUNNING && return
	limpet worker pause gpu-2 >/dev/null
	RUN=$(limpet run trigger sticky-dag-hard --input '{"sleep": 2000}')
	for _ in $(seq 100); do
		limpet run get "$RUN" | grep -q RUNNING && break
		sleep 0.1
	done
	limpet worker resume gpu-2 >/dev/null
}
movable_run() { # pinned to gpu-1, which is paused, so no task of it is running
	[ -z "${RUN:-}" ] || limpet run cancel "$RUN" >/dev/null
	limpet worker resume gpu-1 >/dev/null
	limpet worker pause gpu-1 >/dev/null
	RUN=$(limpet run trigger sticky-dag-hard --worker gpu-1)
	for _ in $(seq 100); do # gpu-2 may be reconnecting, because an earlier command stopped its node
		limpet worker list --lease live | grep -q gpu-2 && break
		sleep 0.1
	done
}
`

// TestCommands runs the commands of all documents in order, except for the recipes. Each shell block has its own shell. After a command that
// starts a cluster, the rest of the page uses this cluster. Before that, it uses plainCluster, or demoCluster in
// docs/fault-lab.md.
func TestCommands(t *testing.T) {
	c := newCheckout(t)
	for _, page := range slices.DeleteFunc(userDocuments(t), isRecipe) {
		t.Run(strings.ReplaceAll(page, "/", "-"), func(t *testing.T) {
			cluster := plainCluster
			if page == "docs/fault-lab.md" {
				cluster = demoCluster
			}
			c.run(t, c.dir, "rm -rf tls") // several pages create certificates in this directory
			for _, block := range shellBlocks(readPage(t, page)) {
				block = slices.DeleteFunc(block, isSkipped)
				for len(block) > 0 && clusterStartedBy(block[0].text) != "" {
					cluster = clusterStartedBy(block[0].text)
					c.start(t, cluster)
					block = block[1:]
				}
				if len(block) > 0 {
					c.start(t, cluster)
					c.runBlock(t, page, block)
				}
			}
		})
	}
}

// runBlock runs the commands of a block in one shell. It reports each command that fails.
func (c *checkout) runBlock(t *testing.T, page string, block []command) {
	t.Helper()
	var script strings.Builder
	script.WriteString(shellFunctions)
	for i, command := range block {
		text := command.text
		movesPin := strings.Contains(text, "limpet pin ") && strings.Contains(text, "RUN")
		switch {
		case movesPin:
			script.WriteString("movable_run\n")
		case strings.Contains(text, "RUN"):
			script.WriteString("running_run\n")
		}
		for _, r := range commandReplacements {
			text = r.old.ReplaceAllString(text, r.new)
		}
		fmt.Fprintf(&script, "{ %s\n} > $OUT/%d 2>&1 < /dev/null; echo $? > $OUT/%d.exit\n", text, i, i)
		// Some commands ask for confirmation on a terminal, and need --yes here. With a file as stdin, users need it too.
		if strings.HasPrefix(strings.TrimPrefix(text, "bin/"), "limpet ") && !strings.Contains(text, " < ") {
			fmt.Fprintf(&script, "if grep -q -e '--yes' $OUT/%d && [ $(cat $OUT/%d.exit) != 0 ]; then { %s --yes\n} > $OUT/%d 2>&1; echo $? > $OUT/%d.exit; fi\n", i, i, text, i, i)
		}
		if movesPin {
			script.WriteString("limpet worker resume gpu-1 >/dev/null\n")
		}
	}
	script.WriteString("[ -z \"${RUN:-}\" ] || limpet run cancel \"$RUN\"\n")
	out := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", script.String())
	cmd.Dir, cmd.Env = c.dir, append(environmentWithoutSettings(), "OUT="+out)
	output, err := cmd.CombinedOutput()
	for i, command := range block {
		code, _ := os.ReadFile(filepath.Join(out, fmt.Sprint(i, ".exit")))
		if strings.TrimSpace(string(code)) != "0" {
			text, _ := os.ReadFile(filepath.Join(out, fmt.Sprint(i)))
			t.Errorf("%s:%d: %s\nexit code %q, output: %s\nshell: %v %s", page, command.line, command.text, code, text, err, output)
		}
	}
}
