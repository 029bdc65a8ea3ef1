package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// listCase is a command line that lists objects.
type listCase struct {
	line string
	// key is a JSON field that tells the objects apart. Each row of the table must contain its value.
	key string
	// count is the number of objects that the line lists after createListedObjects, or 0 if it depends on the release.
	count int
}

// listCases contains each list command, with all the filters that can be combined.
var listCases = []listCase{
	{"run list --workflow stay --label team=a --worker gpu-1 --since 1h", "id", 3},
	{"pin list --worker gpu-1", "run_id", 6},
	{"key list --space b --worker gpu-1", "name", 3},
	{"worker list --mode paused", "id", 2},
	{"schedule list --workflow greet --kind cron", "id", 3},
	{"filter list --workflow greet --scope eu", "id", 3},
	{"rate-limit list --search api", "key", 3},
	{"topic list --search chat", "name", 3},
	{"workflow list", "name", 7},
	{"class list", "name", 3},
	{"webhook list", "name", 3},
	{"tenant list", "name", 4},
	{"token list --tenant team-0", "id", 3},
	{"settings list", "name", 0},
}

func TestEveryListCommandHasACase(t *testing.T) {
	t.Parallel()
	// The first two call no node, the audit grows with each restore, and disks have a test of their own.
	others := []string{"limpet context list", "limpet lab list", "limpet audit list", "limpet disk list"}
	for _, group := range newRoot(stdio{}).Commands() {
		for _, cmd := range group.Commands() {
			isCase := func(c listCase) bool { return strings.HasPrefix("limpet "+c.line, cmd.CommandPath()) }
			if cmd.Name() == "list" && !slices.Contains(others, cmd.CommandPath()) && !slices.ContainsFunc(listCases, isCase) {
				t.Errorf("listCases lacks `%s`", cmd.CommandPath())
			}
		}
	}
}

// commandRunner runs a command line whose words are its arguments. The command must succeed.
type commandRunner func(t *testing.T, line string) (out, errs string)

// newCommandRunner returns a runner that adds the given flags for the connection.
func newCommandRunner(connection ...string) commandRunner {
	return func(t *testing.T, line string) (out, errs string) {
		t.Helper()
		code, out, errs := runCLI(t, append(strings.Fields(line), connection...)...)
		if code != exitOK {
			t.Fatalf("%s: exit %d: %s", line, code, errs)
		}
		return out, errs
	}
}

// keys returns the keys of the objects that a command prints in a format for programs.
func (run commandRunner) keys(t *testing.T, line, key, format string) (keys []string) {
	t.Helper()
	out, _ := run(t, line+" -o "+format)
	var objects []map[string]any
	var err error
	switch format {
	case "yaml":
		err = yaml.Unmarshal([]byte(out), &objects)
	case "jsonl":
		err = json.Unmarshal([]byte("["+strings.ReplaceAll(strings.TrimSpace(out), "\n", ",")+"]"), &objects)
	default:
		err = json.Unmarshal([]byte(out), &objects)
	}
	if err != nil {
		t.Fatalf("%s -o %s: %v in %s", line, format, err, out)
	}
	for _, x := range objects {
		keys = append(keys, fmt.Sprint(x[key]))
	}
	return keys
}

// wantInAllFormats checks that a command lists the objects with the wanted keys in this order. If more is true, the
// tables must be followed by a note about --limit.
func (run commandRunner) wantInAllFormats(t *testing.T, line, key string, want []string, more bool) {
	t.Helper()
	for _, format := range []string{"json", "jsonl", "yaml"} {
		if got := run.keys(t, line, key, format); !slices.Equal(got, want) {
			t.Errorf("%s -o %s lists %q, want %q", line, format, got, want)
		}
	}
	for _, format := range []string{"table", "wide"} {
		out, errs := run(t, line+" --no-headers -o "+format)
		rows := slices.Collect(strings.Lines(out))
		if !slices.EqualFunc(rows, want, func(row, key string) bool { return slices.Contains(strings.Fields(row), key) }) || strings.Contains(errs, "--limit") != more {
			t.Errorf("%s -o %s prints\n%s%swant %q, and a note about --limit: %t", line, format, out, errs, want, more)
		}
	}
}

// createListedObjects creates the objects of listCases. Objects that only one of the filters selects come before,
// between and after them, so a list is too short if it applies its limit before a filter.
func createListedObjects(t *testing.T, run commandRunner) {
	t.Helper()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("s3cret"), 0o600); err != nil {
		t.Fatal(err)
	}
	keys := filepath.Join(t.TempDir(), "keys.jsonl")
	if err := os.WriteFile(keys, []byte(`{"class":"x","key":"1","state":{}}
{"class":"y","key":"1","state":{}}
{"class":"z","key":"1","state":{}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "key import "+keys)
	for i := range 3 {
		for line := range strings.Lines(strings.ReplaceAll(`run trigger stay --metadata {"team":"a"}
			run trigger `+[]string{`stay --metadata {"team":"b"}`, `hold --metadata {"team":"a"}`}[i%2]+`
			run trigger chat --metadata {"limpet.key":"a/#"} --wait
			run trigger chat --metadata {"limpet.key":"b/#"} --wait
			schedule create greet --cron @yearly --name greet-#
			schedule create greet --at 100#h
			schedule create idle --cron @yearly --name idle-#
			filter create greet --scope eu --expression input.n>#
			filter create greet --scope us --expression input.n>#
			filter create broken --scope eu --expression input.n>#
			rate-limit put #-a --limit 5 --per hour
			rate-limit put #-api --limit 5 --per hour
			webhook create hook-# --header X-Sig --event-key 'k' --secret-file `+secret+`
			tenant create team-#
			token create --role read --tenant team-0 --name token-#`, "#", strconv.Itoa(i))) {
			run(t, line)
		}
	}
	testkit.WaitFor(t, "all pins", func() bool { return len(run.keys(t, "pin list", "run_id", "json")) == 6 })
	run(t, "worker pause gpu-1")
	run(t, "worker pause spare")
	run(t, "settings set memory-runs=4321")
}

// changeListedObjects adds or removes objects of listCases. It leaves out tokens, which a restore keeps.
func changeListedObjects(t *testing.T, run commandRunner) {
	t.Helper()
	for _, line := range []string{
		"worker resume gpu-1", `run trigger stay --metadata {"team":"a"}`, "run cancel --workflow hold --yes", "schedule create greet --cron @yearly --name later",
		"filter create greet --scope eu --expression true", "rate-limit delete 1-api --yes", "webhook delete hook-1 --yes", "tenant delete team-2 --yes",
		"settings set memory-runs=1234", "key release b/1", "topic delete 1-chat --yes", "key delete y/1 --yes",
	} {
		run(t, line)
	}
}

// Each step builds on the cluster of the step before.
func TestEveryListSurvivesRestoreAndRecovery(t *testing.T) {
	t.Parallel()
	d := startTestCluster(t, 1)
	token := startTestWorkers(t, d, 0)
	run := newCommandRunner("--addr", d.GRPC(0), "--token-file", token)
	createListedObjects(t, run)
	for _, topic := range []string{"0-a", "0-chat", "1-a", "1-chat", "2-chat", "3-a"} {
		if err := publishMessage(t.Context(), d.GRPC(0), token, "", topic); err != nil {
			t.Fatal(err)
		}
	}
	want := map[string][]string{}
	for _, c := range listCases {
		if want[c.line] = run.keys(t, c.line, c.key, "json"); len(want[c.line]) < 2 || (c.count != 0 && len(want[c.line]) != c.count) {
			t.Fatalf("%s lists %q, want %d objects", c.line, want[c.line], c.count)
		}
	}
	root := newRoot(stdio{})
	checkLists := func(when string) {
		t.Helper()
		t.Log(when)
		for _, c := range listCases {
			run.wantInAllFormats(t, c.line, c.key, want[c.line], false)
			if cmd, _, _ := root.Find(strings.Fields(c.line)); cmd.Flag("limit") != nil {
				run.wantInAllFormats(t, c.line+" --limit "+strconv.Itoa(c.count-1), c.key, want[c.line][:c.count-1], true)
			}
		}
		if got := run.keys(t, "settings list", "value", "json"); !slices.Contains(got, "4321") {
			t.Errorf("the settings are %q, want memory-runs 4321", got)
		}
	}
	checkLists("before the backup")
	backup := filepath.Join(t.TempDir(), "backup")
	run(t, "snapshot save "+backup)
	restore := func(when, flags string) {
		t.Helper()
		changeListedObjects(t, run)
		run(t, "snapshot restore "+backup+" "+flags)
		checkLists(when)
	}
	restore("after a restore", "--yes")
	restore("after a second restore", "--yes")
	recoverNode(t, d)
	checkLists("after a restore and a recovery")
	restore("after a recovery and a restore", "--yes --other-cluster") // a recovered cluster has a new ID
	d.Stop()
	if _, err := d.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	checkLists("after a restart")
}

// recoverNode stops a cluster with one node, runs `limpet recover`, and starts the node again.
func recoverNode(t *testing.T, d *devcluster.Cluster) {
	t.Helper()
	d.Stop()
	runSuccessfully(t, "recover", d.Path("node-1"), "--yes")
	if _, err := d.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// serveAdmin runs a fake node until the test ends, and returns its address.
func serveAdmin(t *testing.T, node limpetv1.AdminServer) string {
	t.Helper()
	return serveNode(t, node, memberOfLevel10{})
}

// memberOfLevel10 passes the check of a node's level, like a node of that level.
type memberOfLevel10 struct {
	limpetv1.UnimplementedMemberServer
}

func (memberOfLevel10) CreateUrl(context.Context, *limpetv1.CreateUrlRequest) (*limpetv1.CreateUrlResponse, error) {
	return nil, status.Error(codes.InvalidArgument, "the request is empty")
}

func serveNode(t *testing.T, node limpetv1.AdminServer, member limpetv1.MemberServer) string {
	t.Helper()
	ln, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	limpetv1.RegisterAdminServer(s, node)
	limpetv1.RegisterMemberServer(s, member)
	go func() { _ = s.Serve(ln) }()
	t.Cleanup(s.Stop)
	return ln.Addr().String()
}

// pagingNode is a fake node with the objects o0 to o9. It returns only two in each answer, and its second page is empty,
// as when a search has found nothing yet. It refuses requests that lack a filter.
type pagingNode struct {
	limpetv1.UnimplementedAdminServer
}

// page returns the numbers of the objects for a request, and the next cursor. A limit of 0 stands for no limit.
func (pagingNode) page(cursor string, limit int32) (numbers []int, next string) {
	const count, size = 10, 2
	if cursor == "2" {
		return nil, "02"
	}
	from, _ := strconv.Atoi(cursor)
	for i := from; i < min(count, from+size) && (limit == 0 || len(numbers) < int(limit)); i++ {
		numbers = append(numbers, i)
	}
	if end := from + len(numbers); end < count {
		next = strconv.Itoa(end)
	}
	return numbers, next
}

func requireRequest(got, want proto.Message) error {
	if !proto.Equal(got, want) {
		return status.Errorf(codes.InvalidArgument, "got the request %v, want %v", got, want)
	}
	return nil
}

func (n pagingNode) ListRuns(_ context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.ListRunsResponse, error) {
	numbers, next := n.page(r.GetCursor(), r.GetLimit())
	out := &limpetv1.ListRunsResponse{Next: next, More: next != ""}
	for _, i := range numbers {
		out.Runs = append(out.Runs, &limpetv1.RunInfo{Id: fmt.Sprint("o", i)})
	}
	return out, requireRequest(r, &limpetv1.ListRunsRequest{
		Status: "failed", Workflow: "w", Worker: "gpu", Metadata: "a=b", Parent: "p", SinceSeconds: 60, Cursor: r.GetCursor(), Limit: r.GetLimit(),
	})
}

func (n pagingNode) ListSteps(_ context.Context, r *limpetv1.ListStepsRequest) (*limpetv1.ListStepsResponse, error) {
	numbers, next := n.page(r.GetCursor(), r.GetLimit())
	out := &limpetv1.ListStepsResponse{Next: next}
	for _, i := range numbers {
		out.Steps = append(out.Steps, &limpetv1.StepInfo{Task: fmt.Sprint("o", i)})
	}
	return out, requireRequest(r, &limpetv1.ListStepsRequest{Id: "r", Task: "t", Cursor: r.GetCursor(), Limit: r.GetLimit()})
}

// ListWorkers returns workers that the command must filter itself. Those with odd numbers are paused, and all but o3
// have both labels.
func (n pagingNode) ListWorkers(_ context.Context, r *limpetv1.ListWorkersRequest) (*limpetv1.ListWorkersResponse, error) {
	numbers, next := n.page(r.GetCursor(), 0)
	out := &limpetv1.ListWorkersResponse{Next: next, More: next != ""}
	for _, i := range numbers {
		w := &limpetv1.WorkerInfo{Id: fmt.Sprint("o", i), Lease: "live", Mode: []string{"active", "paused"}[i%2], Labels: []string{"a=1", "b=2"}}
		if i == 3 {
			w.Labels = w.GetLabels()[:1]
		}
		out.Workers = append(out.Workers, w)
	}
	return out, nil
}

func TestFiltersAndLimitApplyToAllPages(t *testing.T) {
	t.Parallel()
	run := newCommandRunner("--addr", serveAdmin(t, pagingNode{}), "--token", "x")
	const all = "o0 o1 o2 o3 o4 o5 o6 o7 o8 o9"
	for _, c := range []struct{ line, key, want string }{
		{"run list --status failed --workflow w --worker gpu --label a=b --parent p --since 1m", "id", all},
		{"run steps r t", "task", all},
		{"worker list --mode paused --lease live --label a=1 --label b=2", "id", "o1 o5 o7 o9"},
	} {
		want := strings.Fields(c.want)
		for _, limit := range []int{2, 3, len(want), len(want) + 1} {
			run.wantInAllFormats(t, c.line+" --limit "+strconv.Itoa(limit), c.key, want[:min(limit, len(want))], limit < len(want))
		}
	}
}
