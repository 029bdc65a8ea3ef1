package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// startDiskWorker starts a worker of the stored class "repo", which has a HARD folder. Each call gives its key a folder, and
// stores nothing else. stop ends the worker's lease.
func startDiskWorker(t *testing.T, addr, tokenFile, name, disk string) (stop func()) {
	t.Helper()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(conn, err)
	t.Cleanup(func() { _ = conn.Close() })
	member, dispatcher := limpetv1.NewMemberClient(conn), compat.NewDispatcherClient(conn)
	classes, _ := proto.Marshal(&limpetv1.WorkerClasses{Disk: disk, Classes: []*limpetv1.WorkerClass{{Space: "repo", Folder: &limpetv1.FolderOptions{Hard: true}}}})
	ctx := metadata.AppendToOutgoingContext(t.Context(),
		"authorization", "Bearer "+readLine(tokenFile), limpetv1.HeaderClasses, string(classes), limpetv1.HeaderIncarnation, name)
	const action = "repo.pull:pull" + limpetv1.StoredActionSuffix
	method, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
		Name: "repo.pull", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "pull", Action: action}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.repo"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
	check(member.PutClassWorkflow(ctx, &limpetv1.PutClassWorkflowRequest{Workflow: method, Options: &limpetv1.ClassOptions{Stored: true}}))
	registered, err := dispatcher.Register(ctx, &compat.WorkerRegisterRequest{
		WorkerName: name, Actions: []string{"repo.pull:pull", action}, Labels: map[string]*compat.WorkerLabels{"limpet.key.repo": {StrValue: new("state=memory")}},
	})
	check(registered, err)
	id := registered.GetWorkerId()
	ctx, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	tasks, err := dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: id})
	check(tasks, err)
	go func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			_, _ = dispatcher.Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: id})
		}
	}()
	go func() { // after an error, the test's call fails
		for task, err := tasks.Recv(); err == nil; task, err = tasks.Recv() {
			var payload struct{ Input struct{ Key string } }
			var details map[string]any
			_, _ = json.Unmarshal([]byte(task.GetActionPayload()), &payload), json.Unmarshal([]byte(task.GetAdditionalMetadata()), &details)
			fence, _ := strconv.ParseInt(fmt.Sprint(details["limpet.pin.fence"]), 10, 64)
			_, _ = member.PutFolder(ctx, &limpetv1.PutFolderRequest{
				WorkerId: id, Key: &limpetv1.FencedKey{Space: "repo", Key: payload.Input.Key, Fence: fence},
				Change: &limpetv1.FolderChange{Operation: limpetv1.FolderChange_CREATE, FolderId: "f-" + payload.Input.Key},
			})
			_, _ = member.CommitCall(ctx, &limpetv1.CommitCallRequest{
				TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), Output: `{"output":1}`, Commit: &limpetv1.Commit{},
			})
		}
	}()
	return func() {
		check(member.ReportExit(ctx, &limpetv1.ReportExitRequest{WorkerId: id, Incarnation: name}))
		cancel()
	}
}

func TestOperatorsSeeAndForgetDisks(t *testing.T) {
	t.Parallel()
	flags, want := startKeyCommands(t)
	stop := startDiskWorker(t, flags[1], flags[3], "one", "aa-1")
	for _, key := range []string{"a", "b", "c"} {
		want(exitOK, "", "", "call", "repo/"+key, "pull")
	}
	startDiskWorker(t, flags[1], flags[3], "two", "aa-12")
	want(exitOK, "aa-1, used by one", "", "key", "get", "repo/a")
	want(exitOK, `"hard": true`, "", "key", "get", "repo/a", "-o", "json")
	want(exitOK, "3 HARD and 0 SOFT", "", "worker", "get", "one")
	want(exitConflict, "still has a worker", "", "disk", "forget", "aa-1", "--yes")
	stop()

	// Keys with only a folder count as stored, but an export has nothing to say about them.
	const line = `{"class":"repo","key":"b","state":{"n":1}}` + "\n"
	want(exitOK, "repo/c", "", "key", "list", "--stored", "repo")
	want(exitOK, "left out 3 key(s)", "", "key", "export", "repo")
	want(exitOK, "imported 1 key", line, "key", "import", "--replace")
	if got := want(exitOK, "left out 2 key(s)", "", "key", "export", "repo"); withoutRevisions(got) != line {
		t.Errorf("the export is %q", got)
	}
	backup := filepath.Join(t.TempDir(), "backup")
	want(exitOK, "", "", "snapshot", "save", backup)
	want(exitOK, "stored keys: 3", "", "snapshot", "inspect", backup)

	want(exitOK, "(one)", "", "disk", "list")
	want(exitOK, "more disks", "", "disk", "list", "--limit", "1")
	want(exitOK, "aa-1, without a worker", "", "key", "get", "repo/b")
	want(exitOK, "aa-1 has had no worker", "", "explain", "repo/a")
	want(exitUsage, "longer prefix", "", "disk", "forget", "aa", "--yes")
	want(exitUsage, "3 HARD and 0 SOFT key(s) on the disk aa-1", "", "disk", "forget", "aa-1")
	want(exitNotFound, "no folder on disk aa-12", "", "disk", "forget", "aa-12", "--key", "repo/a", "--yes")
	want(exitOK, "the folder of Repo/a", "", "disk", "forget", "aa-1", "--key", "Repo/a", "--yes")
	want(exitOK, "2 HARD", "", "disk", "forget", "aa-1", "--yes")
	want(exitOK, "disk forget", "", "audit")
	want(exitOK, "", "", "call", "repo/c", "pull")
	want(exitOK, "aa-12, used by two", "", "key", "get", "repo/c")
}

func TestCheckNamesEachShortageOfAWorkersDisk(t *testing.T) {
	t.Parallel()
	texts := map[string]bool{}
	for number := range limpetv1.DiskSpace_Shortage_name {
		space := &limpetv1.DiskSpace{FreeBytes: 1, TotalBytes: 100, Shortage: limpetv1.DiskSpace_Shortage(number)}
		if space.GetShortage() == limpetv1.DiskSpace_NONE {
			continue
		}
		full := &limpetv1.FullDisk{Tenant: "shop", Disk: &limpetv1.DiskInfo{Id: "aa-1", Workers: []string{"one"}, WorkerCount: 1, Space: space}}
		found, _ := findClusterProblems(&limpetv1.GetClusterStatusResponse{
			Leader: "n", Nodes: []*limpetv1.NodeInfo{{Name: "n", Voter: true}}, FullDisks: []*limpetv1.FullDisk{full}, FullDiskCount: 3,
		}, thresholds{})
		_, remedy := describeSpace(space)
		if len(found) != 2 || found[0].Grade != gradeWarning || remedy == "" || !strings.Contains(found[0].Text, "aa-1") || texts[found[0].Text] {
			t.Fatalf("%v: got %v, want a warning of its own with a remedy, and one about the other disks", space.GetShortage(), found)
		}
		texts[found[0].Text] = true
	}
}
