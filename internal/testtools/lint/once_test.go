package lint

import (
	"go/ast"
	"slices"
	"testing"
)

// unsafeWriteReason is the reason why os.WriteFile and os.Rename are not allowed.
const unsafeWriteReason = "the file may be empty after a power failure: use internal/host/files"

// restrictedCalls contains methods and functions that only some files below a directory can call.
// If another file needs the call, move the code into one of these files.
var restrictedCalls = []struct {
	call  string
	below string
	files []string
	why   string
}{
	{
		"HasAction", "fsm",
		[]string{"fsm/worker_eligible.go", "fsm/wait_reason.go", "fsm/workflow.go", "fsm/format1/machine.go", "fsm/format1/runs.go", "fsm/format1/workers.go"},
		"checks of workers belong into fsm/worker_eligible.go",
	},
	{"HasAction", "scheduler", nil, "use fsm.RejectReason or fsm.CanRun: checks of workers belong into fsm/worker_eligible.go"},
	{
		"ProposeWithin", "transport",
		[]string{"transport/call/cluster.go", "transport/session/session.go", "transport/session/step_session.go"},
		"use transport/call, which adds the request id",
	},
	{"Trigger", "transport", []string{"transport/class/start.go", "transport/transporttest/durable.go", "transport/transporttest/sample.go"}, "use class.Start, which starts all calls and single runs"},
	{"Barrier", "transport", []string{"transport/call/cluster.go"}, "use transport/call to read the state"},
	{"NewV7", "transport", []string{"transport/call/cluster.go", "transport/auth/signing_key.go", "transport/auth/token_issue.go"}, "transport/call creates the ids"},
	{"WriteFile", "client", nil, unsafeWriteReason},
	{"WriteFile", "cluster", nil, unsafeWriteReason},
	{"WriteFile", "cmd", nil, unsafeWriteReason},
	{"WriteFile", "internal/dev/devcluster", nil, unsafeWriteReason},
	{"WriteFile", "internal/net/tlsfiles", nil, unsafeWriteReason},
	{"Rename", "client", nil, unsafeWriteReason},
	{"Rename", "cluster", []string{"cluster/valuestore/checkpoints.go", "cluster/valuestore/prune.go"}, unsafeWriteReason}, // these rename directories
	{"Rename", "cmd", nil, unsafeWriteReason},
	{"Rename", "internal/dev/devcluster", nil, unsafeWriteReason},
	{"Rename", "internal/net/tlsfiles", nil, unsafeWriteReason},
	{"Sentence", "fsm", []string{"fsm/refusal/refusal.go"}, "only package say creates texts for people"},
}

func TestRestrictedCallsAreInAllowedFiles(t *testing.T) {
	for _, s := range sources(t) {
		for _, f := range checkRestrictedCalls(s) {
			t.Error(f)
		}
	}
}

func TestOnceRuleFindsMistakes(t *testing.T) {
	for _, path := range []string{"fsm/place.go", "scheduler/place.go", "transport/rest/place.go"} {
		const testFile = "testdata/once/place.go"
		s, err := parseSource(testFile, path)
		if err != nil {
			t.Fatal(err)
		}
		want := map[string]int{"fsm/place.go": 2, "scheduler/place.go": 1, "transport/rest/place.go": 3}[path]
		if found := checkRestrictedCalls(s); len(found) != want {
			t.Errorf("%s: got %d findings, want %d: %v", path, len(found), want, found)
		}
	}
}

// checkRestrictedCalls returns the calls that are not allowed in a file.
func checkRestrictedCalls(s source) (out []finding) {
	ast.Inspect(s.file, func(n ast.Node) bool {
		c, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		f, ok := c.Fun.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		for _, rule := range restrictedCalls {
			if rule.call == f.Sel.Name && isWithin(s.rel, rule.below) && !isWithin(s.rel, "transport/transporttest") && !slices.Contains(rule.files, s.rel) {
				out = append(out, finding{s.at(c.Pos()), rule.call + " is called here: " + rule.why})
			}
		}
		return true
	})
	return out
}
