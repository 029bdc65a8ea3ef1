package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestCheckReturnsNagiosExitCodes(t *testing.T) {
	t.Chdir(t.TempDir()) // a directory without .limpet-dev, so that the command finds no cluster
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	if err := os.WriteFile("token", []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args      string
		code      grade
		out, errs string
	}{
		{"--addr 127.0.0.1:1 --node", gradeCritical, "LIMPET CRITICAL: 127.0.0.1:1: ", ""},
		{"--addr 127.0.0.1:1 --token-file token", gradeCritical, "LIMPET CRITICAL: 127.0.0.1:1: ", ""},
		{"--addr 127.0.0.1:1 --node --healthcheck", gradeWarning, "LIMPET CRITICAL: 127.0.0.1:1: ", ""}, // exit code 1, because Docker reserves 2
		{"--addr 127.0.0.1:1 --healthcheck", gradeWarning, "", "--token-file"},
		{"--nope", gradeUnknown, "", "--nope"},
		{"--disk-warning 3", gradeUnknown, "", "--disk-warning"},
		{"--addr 127.0.0.1:1", gradeUnknown, "", "--token-file"},
		{"more", gradeUnknown, "", `"more"`},
	} {
		code, out, errs := runCLI(t, append([]string{"check"}, strings.Fields(c.args)...)...)
		if code != int(c.code) || !strings.HasPrefix(out, c.out) || !strings.Contains(errs, c.errs) || strings.Count(out, "\n") > 1 {
			t.Errorf("check %s: exit %d with %q and %q; want %s with %q and %q", c.args, code, out, errs, c.code, c.out, c.errs)
		}
	}
}

func TestClusterGrades(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	node := func(name string, change func(*limpetv1.NodeInfo)) *limpetv1.NodeInfo {
		n := &limpetv1.NodeInfo{Name: name, Voter: true, Seq: 7, StateHash: "aa", Version: "1", DiskFree: 50, DiskSize: 100}
		if change != nil {
			change(n)
		}
		return n
	}
	abstains := func(n *limpetv1.NodeInfo) { n.State = "abstaining" }
	stores := func(s *limpetv1.NodeStorage) func(*limpetv1.NodeInfo) {
		return func(n *limpetv1.NodeInfo) { n.Storage = s }
	}
	fillsDisk := func(n *limpetv1.NodeInfo) { n.DiskFree, n.DiskSize = 80<<20, 1000<<20 }
	knowsLevel10 := func(n *limpetv1.NodeInfo) { n.Level = 10 }
	silent := func(n *limpetv1.NodeInfo) { n.Error, n.Seq, n.StateHash = "refused", 0, "" }
	for _, c := range []struct {
		name   string
		change [3]func(*limpetv1.NodeInfo)
		status *limpetv1.GetClusterStatusResponse
		grade  grade
	}{
		{"all is well", [3]func(*limpetv1.NodeInfo){}, nil, gradeOK},
		{"a node is down", [3]func(*limpetv1.NodeInfo){2: silent}, nil, gradeWarning},
		{"two are down", [3]func(*limpetv1.NodeInfo){1: silent, 2: silent}, nil, gradeCritical},
		{"one is down, one abstains", [3]func(*limpetv1.NodeInfo){1: abstains, 2: silent}, &limpetv1.GetClusterStatusResponse{}, gradeCritical},
		{"two abstain", [3]func(*limpetv1.NodeInfo){1: abstains, 2: abstains}, &limpetv1.GetClusterStatusResponse{}, gradeCritical},
		{"no leader", [3]func(*limpetv1.NodeInfo){}, &limpetv1.GetClusterStatusResponse{}, gradeCritical},
		{"saturated", [3]func(*limpetv1.NodeInfo){}, &limpetv1.GetClusterStatusResponse{Leader: "a", Saturated: true}, gradeWarning},
		{"workflows have problems", [3]func(*limpetv1.NodeInfo){}, &limpetv1.GetClusterStatusResponse{Leader: "a", MoreProblems: true, Problems: []*limpetv1.WorkflowProblem{
			{Tenant: "shop", Workflow: "say", Code: limpetv1.ProblemPlainKeyLimit},
			{Tenant: "shop", Workflow: "a b", Code: "NO_STICKY_KEY", Schedule: "s1"},
			{Tenant: "shop", Workflow: "pay", Code: "NO_KEY", Schedule: "s2"},
			{Tenant: "shop", Workflow: "new", Code: "UNSERVED", Schedule: "s3"},
		}}, gradeWarning},
		{"a disk fills up", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.DiskFree = 19 }}, nil, gradeWarning},
		{"a disk is full", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.DiskFree = 4 }}, nil, gradeCritical},
		{"a disk that is not known", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.DiskFree, n.DiskSize = 0, 0 }}, nil, gradeOK},
		{"a disk fails", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.DiskFails = true }}, nil, gradeCritical},
		{"a node repairs itself", [3]func(*limpetv1.NodeInfo){1: stores(&limpetv1.NodeStorage{HasWrongValues: true, Damage: "DAMAGE"})}, nil, gradeWarning},
		{"a repair has just ended", [3]func(*limpetv1.NodeInfo){1: stores(&limpetv1.NodeStorage{Repairs: 1, WasRepairedLately: true})}, nil, gradeWarning},
		{"a repair fails", [3]func(*limpetv1.NodeInfo){1: stores(&limpetv1.NodeStorage{Damage: "DAMAGE", RepairProblem: "REASON"})}, nil, gradeCritical},
		{"erasure fails", [3]func(*limpetv1.NodeInfo){stores(&limpetv1.NodeStorage{IsErasureOverdue: true, ErasureProblem: "REASON"})}, nil, gradeWarning},
		{"a backup fails", [3]func(*limpetv1.NodeInfo){stores(&limpetv1.NodeStorage{BackupProblem: "REASON"})}, nil, gradeWarning},
		{"a former leader's backup has failed", [3]func(*limpetv1.NodeInfo){1: stores(&limpetv1.NodeStorage{BackupProblem: "REASON"})}, nil, gradeOK},
		{"a disk refuses calls", [3]func(*limpetv1.NodeInfo){1: fillsDisk}, &limpetv1.GetClusterStatusResponse{Leader: "a", IsDiskNearlyFull: true}, gradeCritical},
		{"an unknown disk refuses calls", [3]func(*limpetv1.NodeInfo){}, &limpetv1.GetClusterStatusResponse{Leader: "a", IsDiskNearlyFull: true}, gradeCritical},
		{"a dead node holds the level", [3]func(*limpetv1.NodeInfo){knowsLevel10, knowsLevel10, silent}, &limpetv1.GetClusterStatusResponse{Leader: "a", Level: 9}, gradeWarning},
		{"the level is about to rise", [3]func(*limpetv1.NodeInfo){knowsLevel10, knowsLevel10, knowsLevel10}, &limpetv1.GetClusterStatusResponse{Leader: "a", Level: 9}, gradeOK},
		{"work waits long", [3]func(*limpetv1.NodeInfo){}, &limpetv1.GetClusterStatusResponse{Leader: "a", Problems: []*limpetv1.WorkflowProblem{
			{Tenant: "shop", Workflow: "chat", Code: limpetv1.ProblemCallsWait, Run: "r1", Reason: "NO_ROOM_FOR_KEY", WaitMs: 61_000},
			{Tenant: "shop", Workflow: "pay", Code: limpetv1.ProblemTasksWait, Run: "r2", Reason: "AFFINITY_UNMET", WaitMs: 130_000},
			{Tenant: "shop", Workflow: "bell", Code: limpetv1.ProblemTimersLate, Run: "r3", Reason: "SLOTS_FULL", WaitMs: 40_000},
			{Tenant: "shop", Workflow: "old", Code: limpetv1.ProblemTimersLate, WaitMs: 60_000},
		}}, gradeWarning},
		{"keys are stuck", [3]func(*limpetv1.NodeInfo){}, &limpetv1.GetClusterStatusResponse{Leader: "a", Problems: []*limpetv1.WorkflowProblem{
			{Tenant: "shop", Workflow: "account", Code: limpetv1.ProblemKeysStuck},
		}}, gradeWarning},
		{"erasure is overdue", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.Storage = &limpetv1.NodeStorage{IsErasureOverdue: true} }}, nil, gradeWarning},
		{"files were set aside", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) {
			n.Storage = &limpetv1.NodeStorage{SetAside: []string{"/data/incomplete-1"}}
		}}, nil, gradeWarning},
		{"a certificate ends soon", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.CertificateEndsMs = time.Now().Add(29 * 24 * time.Hour).UnixMilli() }}, nil, gradeWarning},
		{"a certificate has ended", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.CertificateEndsMs = 1 }}, nil, gradeCritical},
		{"an upgrade", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.Version = "2" }}, nil, gradeWarning},
		{"states differ", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.StateHash = "bb" }}, nil, gradeCritical},
		{"a node has no hash", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.StateHash = "" }}, nil, gradeOK},
		{"a node is behind", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { n.Seq, n.StateHash = 6, "bb" }}, nil, gradeOK},
		{"a stranger is down", [3]func(*limpetv1.NodeInfo){func(n *limpetv1.NodeInfo) { silent(n); n.Voter = false }}, nil, gradeOK},
	} {
		t.Run(c.name, func(t *testing.T) {
			st := c.status
			if st == nil {
				st = &limpetv1.GetClusterStatusResponse{Leader: "a"}
			}
			for i, name := range []string{"a", "b", "c"} {
				st.Nodes = append(st.Nodes, node(name, c.change[i]))
			}
			findings, summary := findClusterProblems(st, thresholds{DiskWarning: 20, DiskCritical: 5, LimitWarning: 80, LimitCritical: 95})
			worst, text := gradeOK, summary
			for _, f := range findings {
				worst, text = max(worst, f.Grade), f.Text+"; "+text
			}
			checkWording(c.name, text)
			if worst != c.grade {
				t.Errorf("%s: %s; want %s", worst, text, c.grade)
			}
		})
	}
}

// This script has its own node, because the key and the warning would disturb the other scripts.
func TestScheduleWithoutKeyIsVisible(t *testing.T) {
	t.Parallel()
	addr, token := startTestNode(t)
	runScripts(t, addr, token, testscript.Params{Files: []string{"testdata/schedule_without_key.txt"}})
}
