package documents

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	pythonBlock  = regexp.MustCompile("(?ms)^```python\n(.*?)^```")
	workflowName = regexp.MustCompile(`hatchet\.workflow\(name="([^"]+)"`)
)

// TestPythonWorkers starts each complete Python worker that README.md and docs/workers.md show, and runs its workflow.
func TestPythonWorkers(t *testing.T) {
	python, err := filepath.Abs(filepath.Join(root, ".cache/venv-1/bin/python"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(python); err != nil {
		t.Skip("needs the SDK that `scripts/sdk-test.sh --set-up` installs")
	}
	c := newCheckout(t)
	for _, page := range []string{"README.md", "docs/workers.md"} {
		t.Run(strings.ReplaceAll(page, "/", "-"), func(t *testing.T) {
			programs := pythonBlock.FindAllStringSubmatch(readPage(t, page), -1)
			if len(programs) == 0 {
				t.Fatal("no Python worker")
			}
			for _, program := range programs {
				name := workflowName.FindStringSubmatch(program[1])
				if name == nil {
					t.Fatalf("no workflow in %s", program[1])
				}
				c.start(t, plainCluster)
				if err := os.WriteFile(filepath.Join(c.dir, "worker.py"), []byte(program[1]), 0o600); err != nil {
					t.Fatal(err)
				}
				c.run(t, c.dir, fmt.Sprintf(`set -a; . ./.limpet-dev/env; set +a
%s worker.py > worker.log 2>&1 & worker=$!
trap 'kill $worker; wait $worker || true' EXIT
for _ in $(seq 600); do bin/limpet workflow list | grep -q '^%s ' && break; sleep 0.1; done
bin/limpet run trigger %[2]s --wait || { cat worker.log; exit 1; }`, python, strings.ToLower(name[1])))
			}
		})
	}
}
