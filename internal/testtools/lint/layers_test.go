package lint

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// layer contains the rules for the imports of a directory and of all directories below it. If several rows match a
// package, the longest directory decides. Packages with the same row can import each other.
//
// The packages fsm, scheduler, cluster and transport form layers: fsm imports api. The packages scheduler, cluster and
// transport import fsm, but not each other. Only cmd and faults import all of them.
type layer struct {
	dir         string
	allowedDirs []string // directories of this repository that it can import
	deniedLibs  []string // libraries that it must not import, including their subpackages
	// testOnlyDirs contains directories that only the external tests of dir (package x_test) can import.
	testOnlyDirs []string
}

// testTools is the directory of the tools that only tests need. Every test can import them. Other code can do so only if
// its row names this directory or a package in it; a row that allows "internal" is not enough.
const testTools = "internal/testtools"

const (
	raftLib       = "github.com/hashicorp/raft"
	memberlistLib = "github.com/hashicorp/memberlist"
	grpcLib       = "google.golang.org/grpc"
	metricsLib    = "github.com/prometheus"
)

var layers = []layer{
	{dir: "api", deniedLibs: []string{raftLib, memberlistLib}},
	// Scenario tests apply the decisions of the scheduler to the state machine, like the leader
	// does.
	{dir: "fsm", allowedDirs: []string{"api", "internal/text"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}, testOnlyDirs: []string{"scheduler", "scheduler/explain", "internal/expr/triggerexpr"}},
	// The scheduler also explains its decisions with types of the API.
	{dir: "scheduler", allowedDirs: []string{"api", "fsm", "internal/expr/expression", "internal/text/taskerror"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster", allowedDirs: []string{"api", "fsm", "cluster", "internal"}, deniedLibs: []string{grpcLib, metricsLib}},
	// A package below cluster that has its own row can't import the package cluster, or other packages with such a row.
	{dir: "cluster/lostdata", allowedDirs: []string{"api", "cluster/logstore", "internal/node/clusterapi"}, deniedLibs: []string{memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster/forward", allowedDirs: []string{"api", "fsm", "internal/node/clusterapi"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster/group", allowedDirs: []string{"api", "fsm", "cluster/clustertest", "cluster/logstore", "cluster/compress", "cluster/propose", "cluster/quorum", "cluster/raftnet", "cluster/valuestore", "cluster/configcheck", "internal/node/clusterapi"}, deniedLibs: []string{memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster/lease", allowedDirs: []string{"api", "fsm", "cluster/awake", "cluster/clustertest", "cluster/configcheck"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster/logstore", allowedDirs: []string{"cluster/configcheck", "internal/host/files", "cluster/boltfile", "internal/node/clusterapi"}, deniedLibs: []string{memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster/member", allowedDirs: []string{"api", "fsm", "cluster/awake", "cluster/levels", "cluster/configcheck", "cluster/workergossip", "internal"}, deniedLibs: []string{grpcLib, metricsLib}},
	{dir: "cluster/propose", allowedDirs: []string{"api", "fsm", "cluster/clustertest", "cluster/forward", "cluster/compress", "internal/node/clusterapi"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	{dir: "cluster/raftnet", allowedDirs: []string{"cluster/awake", "cluster/quorum", "internal/node/clusterapi"}, deniedLibs: []string{memberlistLib, grpcLib, metricsLib}},
	// The external tests of transport need the explanations of the scheduler, and the leader's search for circles.
	{dir: "transport", allowedDirs: []string{"api", "fsm", "web", "docs", "internal", "transport/metrics"}, deniedLibs: []string{raftLib, memberlistLib, metricsLib}, testOnlyDirs: []string{"scheduler", "scheduler/explain", "cluster/circles"}},
	// All other packages of transport import transport/metrics, so it can't import them.
	// Its external tests create runs and workers through the API.
	{dir: "transport/metrics", allowedDirs: []string{"api", "fsm", "internal"}, deniedLibs: []string{raftLib, memberlistLib}, testOnlyDirs: []string{"transport/auth", "transport/transporttest"}},
	// The client checks values with the same rules as a node, before it sends them. Some of its tests use the real services.
	{dir: "client", allowedDirs: []string{"api", "internal/dev/devenv", "internal/net", "internal/text", "internal/worker"}, deniedLibs: []string{raftLib, metricsLib}, testOnlyDirs: []string{"transport/transporttest"}},
	{dir: "web"},
	{dir: "docs"},
	{dir: "examples", allowedDirs: []string{"api", "client"}, deniedLibs: []string{raftLib}},
	{dir: "internal", allowedDirs: []string{"api", "internal/text"}, deniedLibs: []string{raftLib, metricsLib}},
	// This package runs the program limpet and uses its API.
	{dir: "internal/dev/devcluster", allowedDirs: []string{"api", "internal/dev/devenv", "internal/host/files", "internal/host/textfile", "internal/net/tlsfiles", "internal/text/shell", "internal/worker/workerdisk"}, deniedLibs: []string{raftLib, memberlistLib}},
	// The state machine imports these packages, so they must import no other part than api.
	{dir: "internal/text", allowedDirs: []string{"api"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	{dir: "internal/worker", allowedDirs: []string{"api", "internal/host/files", "internal/net", "internal/text"}, deniedLibs: []string{raftLib, metricsLib}, testOnlyDirs: []string{"client", "transport/transporttest"}},
	{dir: "scripts/tools", allowedDirs: []string{"api"}, deniedLibs: []string{raftLib, memberlistLib, metricsLib}},
	{dir: testTools, allowedDirs: []string{"api"}, deniedLibs: []string{raftLib, metricsLib}},
	{dir: testTools + "/tables", allowedDirs: []string{"fsm"}, deniedLibs: []string{raftLib, metricsLib}},
	{dir: testTools + "/memvalues", allowedDirs: []string{"api", "fsm"}, deniedLibs: []string{raftLib, metricsLib}},
	// The packages cluster and transport both import internal/node/clusterapi, which uses the types of the state.
	{dir: "internal/node/clusterapi", allowedDirs: []string{"api", "fsm", "internal/node/runindex"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib}},
	{dir: "internal/node/runindex", allowedDirs: []string{"fsm", "internal/text/taskerror"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib}},
	// The admin service and the metrics describe classes with this package.
	{dir: "internal/node/classstats", allowedDirs: []string{"fsm", "internal/host/cpubudget", "internal/node/runindex", "internal/text/taskerror"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib}},
	// Nodes and tests evaluate the expressions in the state with this package.
	{dir: "internal/expr/triggerexpr", allowedDirs: []string{"api", "fsm", "internal/host/cpubudget", "internal/expr/expression", "internal/expr/keymeta"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	// This package checks sticky keys with the rules of the state machine.
	{dir: "internal/expr/keymeta", allowedDirs: []string{"api", "fsm", "internal/text/input"}, deniedLibs: []string{raftLib, memberlistLib, grpcLib, metricsLib}},
	// These tests use only the ports of the program and the Go SDK.
	{dir: "tests", allowedDirs: []string{"api", "client"}, deniedLibs: []string{raftLib, memberlistLib}},
	// These tests send forged gossip messages.
	{dir: "tests/attack", allowedDirs: []string{"api", "client", "internal/net/gossipnet", "internal/net/tlsfiles"}, deniedLibs: []string{raftLib, memberlistLib}},
	// Its test reads the recorded backup, because the API hides some stored fields.
	{dir: "tests/record", allowedDirs: []string{"api", "client", "cluster/backup", "fsm/state", "internal/dev/devcluster"}, deniedLibs: []string{raftLib, memberlistLib}},
	// The benchmark can measure any server with the same API, so it imports only the API.
	// bench/ceiling compares it with a plain replicated log, and bench/gosdk measures with the Go SDK.
	{dir: "bench", allowedDirs: []string{"api", "bench/ceiling", "bench/gosdk", "internal/dev/chart", "internal/text/choice", "internal/host/textfile"}, deniedLibs: []string{raftLib, memberlistLib, metricsLib}},
	{dir: "bench/gosdk", allowedDirs: []string{"bench", "client"}, deniedLibs: []string{raftLib, memberlistLib}},
	{dir: "bench/measure", allowedDirs: []string{"api", "bench", "client", "faults/lab", "internal/text/choice", "internal/dev/devcluster"}, deniedLibs: []string{raftLib, memberlistLib}},
	{dir: "bench/ceiling", allowedDirs: []string{"api"}, deniedLibs: []string{memberlistLib}, testOnlyDirs: []string{"bench"}},
	{dir: "cmd", allowedDirs: []string{"api", "fsm", "scheduler", "cluster", "transport", "client", "web", "docs", "internal", "bench", "faults/lab", "cmd"}, deniedLibs: []string{raftLib, metricsLib}},
	// The demo uses a development cluster like any program of a user.
	{dir: "cmd/limpet/internal/demo", allowedDirs: []string{"api", "client", "internal/dev/devcluster", "internal/host/files"}, deniedLibs: []string{raftLib, memberlistLib}},
	{dir: "faults", allowedDirs: []string{"api", "fsm", "scheduler", "cluster", "transport", "client", "web", "docs", "internal", testTools, "cmd"}},
	// The lab is part of the program. It sends the same invalid values as the tests of the APIs.
	{dir: "faults/lab", allowedDirs: []string{"api", "fsm", "scheduler", "cluster", "transport", "client", "web", "docs", "internal", testTools + "/badinput", "faults"}},
}

// testLibs contains libraries that must not be part of the program, not even indirectly.
var testLibs = []string{
	"pgregory.net/rapid", "github.com/anishathalye/porcupine", "go.uber.org/goleak",
	"github.com/google/go-cmp", "github.com/rogpeppe/go-internal/testscript", "github.com/stretchr/testify",
}

func TestPackagesImportOnlyAllowedPackages(t *testing.T) {
	for _, text := range checkLayers(goList(t, "./...")) {
		t.Error(text)
	}
}

func TestLayersRuleFindsMistakes(t *testing.T) {
	m := module + "/"
	for _, c := range []struct {
		name string
		p    pkg
		want string // empty if the import is allowed
	}{
		{"allowed import", pkg{ImportPath: m + "fsm", Imports: []string{m + "api/limpet/v1"}}, ""},
		{"import within a row", pkg{ImportPath: m + "transport", Imports: []string{m + "transport/rpc"}}, ""},
		{"cmd imports all layers", pkg{ImportPath: m + "cmd/limpet", Imports: []string{m + "cluster", m + "scheduler", m + "faults/lab"}}, ""},
		{"fault lab", pkg{ImportPath: m + "faults/sim", Imports: []string{m + "cluster", "testing", "pgregory.net/rapid"}}, ""},
		{"same layer", pkg{ImportPath: m + "cluster", Imports: []string{m + "scheduler"}}, "cluster may not import scheduler"},
		{"subpackages of the same layer", pkg{ImportPath: m + "cluster/history", Imports: []string{m + "transport/rest"}}, "cluster/history may not import transport/rest"},
		{"subpackage of cluster", pkg{ImportPath: m + "cluster", Imports: []string{m + "cluster/forward"}}, ""},
		{"subpackage that imports its parent", pkg{ImportPath: m + "cluster/forward", Imports: []string{m + "cluster"}}, "cluster/forward may not import cluster"},
		{"subpackage that imports another one", pkg{ImportPath: m + "cluster/forward", Imports: []string{m + "cluster/peer"}}, "cluster/forward may not import cluster/peer"},
		{"raft in a subpackage without raft", pkg{ImportPath: m + "cluster/forward", Imports: []string{raftLib}}, "may not import " + raftLib},
		{"same layer in a test", pkg{ImportPath: m + "transport", TestImports: []string{m + "cluster"}}, "transport may not import cluster"},
		{"same layer in an external test", pkg{ImportPath: m + "scheduler", XTestImports: []string{m + "cluster"}}, "scheduler may not import cluster"},
		{"scheduler in external tests of fsm", pkg{ImportPath: m + "fsm", XTestImports: []string{m + "scheduler"}}, ""},
		{"lower layer imports higher layer", pkg{ImportPath: m + "fsm", Imports: []string{m + "scheduler"}}, "fsm may not import scheduler"},
		{"row of the longest directory", pkg{ImportPath: m + "internal/text/shell", Imports: []string{m + "internal/host/files"}}, "may not import"},
		{"raft in fsm", pkg{ImportPath: m + "fsm", Imports: []string{raftLib}}, "fsm may not import " + raftLib},
		{"raft in transport", pkg{ImportPath: m + "transport/rest", Imports: []string{raftLib}}, "may not import " + raftLib},
		{"metrics library in another package", pkg{ImportPath: m + "cluster", Imports: []string{metricsLib + "/client_golang/prometheus"}}, "may not import " + metricsLib},
		{"metrics library in transport/metrics", pkg{ImportPath: m + "transport/metrics", Imports: []string{metricsLib + "/client_golang/prometheus"}}, ""},
		{"transport/metrics imports transport", pkg{ImportPath: m + "transport/metrics", Imports: []string{m + "transport"}}, "transport/metrics may not import transport"},
		{"library with a similar name", pkg{ImportPath: m + "transport", Imports: []string{raftLib + "x"}}, ""},
		{"client imports fsm", pkg{ImportPath: m + "client", Imports: []string{m + "fsm"}}, "client may not import fsm"},
		{"bench imports client", pkg{ImportPath: m + "bench", Imports: []string{m + "client"}}, "bench may not import client"},
		{"raft in bench", pkg{ImportPath: m + "bench", Imports: []string{raftLib}}, "may not import " + raftLib},
		{"raft in bench/ceiling", pkg{ImportPath: m + "bench/ceiling", Imports: []string{raftLib, m + "api/compat"}}, ""},
		{"faults", pkg{ImportPath: m + "cluster", Imports: []string{m + "faults/sim"}}, "cluster may not import faults/sim"},
		{"faults in cmd", pkg{ImportPath: m + "cmd/limpet", Imports: []string{m + "faults/sim"}}, "cmd/limpet may not import faults/sim"},
		{"package testing in the program", pkg{ImportPath: m + "cluster", Imports: []string{"testing"}}, "testing belongs into tests"},
		{"test library in the program", pkg{ImportPath: m + "fsm", Imports: []string{"pgregory.net/rapid"}}, "pgregory.net/rapid belongs into tests"},
		{"test library in a test", pkg{ImportPath: m + "fsm", TestImports: []string{"pgregory.net/rapid", "testing"}}, ""},
		{"test helper in a test", pkg{ImportPath: m + "fsm", TestImports: []string{m + "internal/testtools/testkit"}}, ""},
		{"test helper in the program", pkg{ImportPath: m + "fsm", Imports: []string{m + "internal/testtools/testkit"}}, "may not import"},
		{"test tool in a layer that may import internal", pkg{ImportPath: m + "cluster", Imports: []string{m + testTools + "/nettest"}}, "cluster may not import " + testTools},
		{"test tool in internal", pkg{ImportPath: m + "internal/host/files", Imports: []string{m + testTools + "/golden"}}, "internal/host/files may not import " + testTools},
		{"test tool in the test helpers of a layer", pkg{ImportPath: m + "transport/transporttest", Imports: []string{m + testTools + "/testkit"}}, ""},
		{"internal imports client", pkg{ImportPath: m + "internal/dev/devcluster", Imports: []string{m + "client"}}, "internal/dev/devcluster may not import client"},
		{"indirect import of a test library", pkg{ImportPath: m + "cmd/limpet", Name: "main", Deps: []string{"go.uber.org/goleak"}}, "reaches the binary"},
		{"unknown directory", pkg{ImportPath: m + "misc"}, "has no row"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := strings.Join(checkLayers([]pkg{c.p}), "\n")
			if (c.want == "" && got != "") || !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// checkLayers returns a message for each import that is not allowed.
func checkLayers(list []pkg) (out []string) {
	report := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	for _, p := range list {
		row, ok := layerOf(p.rel())
		if !ok {
			report("%s has no row in the table of layers", p.ImportPath)
			continue
		}
		all := slices.Concat(p.Imports, p.TestImports, p.XTestImports)
		slices.Sort(all)
		for _, imp := range slices.Compact(all) {
			inside, ours := strings.CutPrefix(imp, module+"/")
			outer := slices.Contains(p.XTestImports, imp) && !slices.Contains(p.Imports, imp) && slices.Contains(row.testOnlyDirs, inside)
			helper := isWithin(inside, testTools) && (!slices.Contains(p.Imports, imp) || hasTestHelpers(p.rel()))
			if ours && !outer && !helper && !row.mayImport(inside) {
				report("%s may not import %s", p.rel(), inside)
			}
		}
		isFaultTest := strings.HasPrefix(p.rel(), "faults") && row.dir != "faults/lab"
		isProbe := isWithin(p.rel(), "tests/libraries/contract") // its programs pass a testing.TB to the fake cluster of package limpettest
		test := isFaultTest || isProbe || hasTestHelpers(p.rel())
		for _, imp := range p.Imports {
			if slices.ContainsFunc(row.deniedLibs, func(d string) bool { return isWithin(imp, d) }) {
				report("%s may not import %s", p.rel(), imp)
			}
			if !test && (isWithin(imp, "testing") || isTestLib(imp)) {
				report("%s: %s belongs into tests", p.rel(), imp)
			}
		}
		if p.Name != "main" {
			continue
		}
		for _, dep := range p.Deps {
			if isTestLib(dep) {
				report("%s: %s reaches the binary", p.rel(), dep)
			}
		}
	}
	return out
}

// layerOf returns the row of layers that applies to a directory.
func layerOf(rel string) (best layer, ok bool) {
	for _, l := range layers {
		if isWithin(rel, l.dir) && len(l.dir) > len(best.dir) {
			best, ok = l, true
		}
	}
	return best, ok
}

// mayImport reports whether the row allows to import another directory of this repository.
func (l layer) mayImport(inside string) bool {
	if row, _ := layerOf(inside); row.dir == l.dir {
		return true
	}
	return slices.ContainsFunc(l.allowedDirs, func(dir string) bool {
		return isWithin(inside, dir) && isWithin(inside, testTools) == isWithin(dir, testTools)
	})
}

// hasTestHelpers reports whether a package only helps tests, so that it may import test libraries and test tools.
func hasTestHelpers(path string) bool {
	return strings.HasSuffix(path, "test") || isWithin(path, testTools)
}

// isWithin reports whether a path is dir or below it.
func isWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

func isTestLib(path string) bool {
	return slices.ContainsFunc(testLibs, func(l string) bool { return isWithin(path, l) })
}
