package admin_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// diskWorker is a worker of the stored class "chat" that declares a folder.
type diskWorker struct {
	*servedClass

	id     state.WorkerID
	stream *transporttest.Stream
	member limpetv1.MemberClient
}

func hardFolder() *limpetv1.FolderOptions { return &limpetv1.FolderOptions{Hard: true} }
func softFolder() *limpetv1.FolderOptions { return &limpetv1.FolderOptions{WaitMs: 40_000} }

func (c *servedClass) addDiskWorker(name, disk string, folder *limpetv1.FolderOptions) *diskWorker {
	c.t.Helper()
	putChat(c.t, c.client.Conn, &limpetv1.ClassOptions{Stored: true})
	res, err := c.client.Dispatcher.Register(withFolder(transporttest.Context(c.t), disk, folder), &compat.WorkerRegisterRequest{
		WorkerName: name, Actions: []string{"chat.say:say", "chat.say:say:stored", "chat-free:free"}, SlotConfig: map[string]int32{"default": 5},
		Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("free=chat-free state=memory idle=24h max=2")}},
	})
	must(c.t)(res, err)
	id := state.WorkerID(res.GetWorkerId())
	return &diskWorker{c, id, c.client.Listen(c.t, id), limpetv1.NewMemberClient(c.client.Conn)}
}

// begin starts a call, which this worker must get.
func (w *diskWorker) begin(key string) (*compat.AssignedAction, *limpetv1.FencedKey) {
	w.t.Helper()
	w.say(key)
	task := w.stream.Next(w.t)
	w.stream.Started(w.t, task)
	return task, &limpetv1.FencedKey{Space: "chat", Key: key, Fence: w.cluster.View().MustTaskRun(state.TaskRunID(task.GetTaskRunExternalId())).Fence}
}

func (w *diskWorker) put(key *limpetv1.FencedKey, change *limpetv1.FolderChange) (isStale bool) {
	w.t.Helper()
	res, err := w.member.PutFolder(w.t.Context(), &limpetv1.PutFolderRequest{WorkerId: string(w.id), Key: key, Change: change})
	must(w.t)(res, err)
	return res.GetIsStale()
}

func (w *diskWorker) getFolder(key *limpetv1.FencedKey) *limpetv1.GetFolderResponse {
	w.t.Helper()
	res, err := w.member.GetFolder(w.t.Context(), &limpetv1.GetFolderRequest{WorkerId: string(w.id), Key: key, DiskSpace: &limpetv1.DiskSpace{}})
	must(w.t)(res, err)
	return res
}

func creationOf(key string) *limpetv1.FolderChange {
	return &limpetv1.FolderChange{Operation: limpetv1.FolderChange_CREATE, FolderId: "f-" + key}
}

// createFolders stores only the folder f-KEY for each key, and lets the key leave the worker.
func (w *diskWorker) createFolders(keys ...string) {
	w.t.Helper()
	for _, key := range keys {
		task, fenced := w.begin(key)
		w.put(fenced, creationOf(key))
		must(w.t)(w.member.CommitCall(w.t.Context(), &limpetv1.CommitCallRequest{
			TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), Output: "{}", Commit: &limpetv1.Commit{},
		}))
		must(w.t)(w.admin.ReleaseStickyKey(w.ctx, &limpetv1.ReleaseStickyKeyRequest{Name: "chat/" + key}))
		w.end(w.stream, "1,1,0", "")
	}
}

func (w *diskWorker) checkFolders(ctx context.Context, home string, removed []string, keys ...string) (*limpetv1.CheckFoldersResponse, error) {
	request := &limpetv1.CheckFoldersRequest{WorkerId: string(w.id), Home: home, Removed: removed, DiskSpace: &limpetv1.DiskSpace{}}
	for _, key := range keys {
		name, _, _ := strings.Cut(key, "-") // a-old is another folder of the key a
		request.Folders = append(request.Folders, &limpetv1.LocalFolder{Space: "chat", Key: name, FolderId: "f-" + key})
	}
	return w.member.CheckFolders(ctx, request)
}

func (c *servedClass) explainAsText(id string) string {
	c.t.Helper()
	res, err := c.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: id})
	must(c.t)(res, err)
	return fmt.Sprint(res.GetFacts(), res.GetReasons())
}

func wantParts(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in %s", part, text)
		}
	}
}

func TestOnlyTheHolderOfAKeyReadsAndChangesItsFolder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", hardFolder())
		task, key := w.begin("a")
		other, home := c.addDiskWorker("two", "disk-a", hardFolder()), c.cluster.View().FolderHome(c.cluster.Tenant)
		wantMessages(t, "at first", []*limpetv1.GetFolderResponse{w.getFolder(key)}, &limpetv1.GetFolderResponse{Home: home})
		w.put(key, &limpetv1.FolderChange{Operation: limpetv1.FolderChange_WAIT, Holder: "pid 17" + strings.Repeat("ü", 500)})
		wantParts(t, c.explainAsText("chat/a"), "pid 17")
		wantParts(t, c.explainAsText(task.GetWorkflowRunId()), "pid 17")
		if w.put(key, creationOf("a")) || !other.put(key, creationOf("b")) {
			t.Error("the holder is stale, or the other worker isn't")
		}
		wantMessages(t, "after the creation", []*limpetv1.GetFolderResponse{w.getFolder(key), other.getFolder(key)},
			&limpetv1.GetFolderResponse{Home: home, FolderId: "f-a", Disk: "disk-a", Fence: key.GetFence(), Hard: true},
			&limpetv1.GetFolderResponse{Home: home, IsStale: true})

		// The deletion raises the fence. The worker reports nothing about its attempt, so the read must start the call again.
		must(t)(c.admin.DeleteStoredKeys(c.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"a"}}))
		isStale := w.getFolder(key).GetIsStale()
		if now := c.cluster.View().MustTaskRun(state.TaskRunID(task.GetTaskRunExternalId())); !isStale || now.Attempt == task.GetRetryCount() {
			t.Errorf("stale: %t; the call is %s with attempt %d", isStale, now.Status, now.Attempt)
		}
	})
}

func TestAWorkerLearnsWhichFoldersOfItsDiskAreNeeded(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", softFolder())
		w.createFolders("a", "parked", "deleted")
		other, home := c.addDiskWorker("two", "disk-b", softFolder()), c.cluster.View().FolderHome(c.cluster.Tenant)
		must(t)(c.admin.DeleteStoredKeys(c.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"deleted"}}))
		c.cluster.Park(t, "chat/parked")
		keys, deleted := []string{"a", "a-old", "parked", "deleted", "unknown"}, []string{"f-deleted"}
		w.report(&limpetv1.DiskSpace{}) // the first measurement is news
		other.report(&limpetv1.DiskSpace{})
		for _, step := range []struct {
			what                        string
			w                           *diskWorker
			home                        string
			keys, removed               []string
			wantNotCurrent, wantDeleted []string
			wantEntry                   bool
		}{
			{what: "a poll", w: w, wantDeleted: deleted},
			{what: "a sweep", w: w, home: home, keys: keys, wantNotCurrent: []string{"f-a-old", "f-deleted", "f-unknown"}, wantDeleted: deleted},
			{what: "another home", w: w, home: "other", keys: keys, removed: deleted, wantDeleted: deleted},
			{what: "another disk", w: other, home: home, keys: keys[:1], removed: deleted, wantNotCurrent: []string{"f-a"}},
			{what: "a removal", w: w, home: home, removed: []string{"f-a", "f-deleted"}, wantEntry: true},
			{what: "a repeated removal", w: w, home: home, removed: deleted},
		} {
			before := c.cluster.View().Seq()
			got, err := step.w.checkFolders(t.Context(), step.home, step.removed, step.keys...)
			must(t)(got, err)
			wantMessages(t, step.what, []*limpetv1.CheckFoldersResponse{got}, &limpetv1.CheckFoldersResponse{Home: home, NotCurrent: step.wantNotCurrent, Deleted: step.wantDeleted})
			if hasEntry := c.cluster.View().Seq() > before; hasEntry != step.wantEntry {
				t.Errorf("%s has written to the log: %t", step.what, hasEntry)
			}
		}

		poll := &limpetv1.CheckFoldersRequest{WorkerId: string(other.id), DeletedAfter: new(int64(0))}
		news, err := other.member.CheckFolders(t.Context(), poll)
		if keys := news.GetDeletedKeys(); err != nil || len(keys) != 1 || keys[0].GetHash() != naming.HashKey("chat", "deleted") {
			t.Fatalf("another disk has learned of the deletions %v: %v", news, err)
		}
		poll.DeletedAfter = new(news.GetDeletedKeys()[0].GetFence())
		if news, err = other.member.CheckFolders(t.Context(), poll); err != nil || len(news.GetDeletedKeys()) > 0 {
			t.Errorf("the next poll has got %v: %v", news, err)
		}

		damaged := &class.Service{Cluster: &call.Cluster{Backend: damagedNode{c.cluster.Nodes[0]}}}
		ctx := auth.WithClaims(t.Context(), &auth.Claims{Tenant: c.cluster.Tenant, TokenID: c.cluster.View().MustWorker(w.id).Token})
		request := &limpetv1.CheckFoldersRequest{WorkerId: string(w.id), Home: home, DiskSpace: &limpetv1.DiskSpace{}}
		must(t)(damaged.CheckFolders(ctx, request))
		request.Folders = []*limpetv1.LocalFolder{{Space: "chat", Key: "parked", FolderId: "f-parked"}}
		transporttest.WantError(t, errorOf(damaged.CheckFolders(ctx, request)), transporttest.Unavailable(state.ErrWrongValues))
	})
}

// damagedNode is a node that can't read its parked keys.
type damagedNode struct{ *transporttest.Node }

func (n damagedNode) ReadValues(ctx context.Context) (clusterapi.ValueReader, error) {
	r, err := n.Node.ReadValues(ctx)
	return damagedReader{r}, err
}

type damagedReader struct{ clusterapi.ValueReader }

func (damagedReader) FirstRow(_, _ string) (string, []byte, error) {
	return "", nil, state.ErrWrongValues
}

func TestANodeThatIsBehindCallsNoFolderOutdated(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", softFolder())
		_, key := w.begin("a")
		c.cluster.Nodes[0].Lag()
		c.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutFolder{PutFolder: &limpetv1.PutFolder{
			TenantId: string(c.cluster.Tenant), WorkerId: string(w.id), Space: "chat", Key: "a", Fence: key.GetFence(), Change: creationOf("a"),
			Token: c.cluster.View().MustWorker(w.id).Token,
		}}})
		go func() {
			if got, err := w.checkFolders(t.Context(), c.cluster.View().FolderHome(c.cluster.Tenant), nil, "a"); err != nil || len(got.GetNotCurrent()) > 0 {
				t.Errorf("CheckFolders: got %v and the error %v", got, err)
			}
		}()
		go func() {
			if got, err := w.member.GetFolder(t.Context(), &limpetv1.GetFolderRequest{WorkerId: string(w.id), Key: key}); got.GetFolderId() != "f-a" {
				t.Errorf("GetFolder: got %v and the error %v", got, err)
			}
		}()
		synctest.Wait()
		c.cluster.Nodes[0].CatchUp()
		synctest.Wait()
	})
}

func TestDisksAreListedAndForgotten(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.cluster.LoseLease(t, c.addDiskWorker("unused", "disk-0", hardFolder()).id, "killed")
		lost := c.addDiskWorker("one", "disk-a", hardFolder())
		lost.createFolders("a", "b")
		c.cluster.LoseLease(t, lost.id, "killed")
		lostDisk := &limpetv1.DiskInfo{Id: "disk-a", Status: "lost", HardKeys: 2, LastWorker: "one", LostMs: c.cluster.Wall().UnixMilli()}
		live := c.addDiskWorker("two", "disk-b", softFolder())
		live.createFolders("c")
		c.addDiskWorker("three", "disk-b", softFolder())
		liveDisk := &limpetv1.DiskInfo{Id: "disk-b", Status: "live", SoftKeys: 1, Workers: []string{"three", "two"}, WorkerCount: 2}
		c.cluster.Park(t, "chat/a")
		wantList := func(prefix string, limit int32, wantMore bool, want ...*limpetv1.DiskInfo) {
			t.Helper()
			got, err := c.admin.ListDisks(c.ctx, &limpetv1.ListDisksRequest{Prefix: prefix, Limit: limit})
			if wantMessages(t, "disks", got.GetDisks(), want...); err != nil || got.GetMore() != wantMore {
				t.Errorf("got more = %t and the error %v", got.GetMore(), err)
			}
		}
		wantList("", 2, false, lostDisk, liveDisk)
		wantList("disk", 1, true, lostDisk)
		wantList("disk-a", 1, false, lostDisk)
		wantList("disk-c", 0, false)
		worker, err := c.admin.GetWorker(c.ctx, &limpetv1.GetWorkerRequest{Worker: "two"})
		must(t)(worker, err)
		wantMessages(t, "the worker's disk", []*limpetv1.DiskInfo{worker.GetDisk()}, liveDisk)
		folderOf := func(key string) *limpetv1.KeyFolderInfo { return c.describeAs(auth.RoleRead, key).GetFolder() }
		wantMessages(t, "folders", []*limpetv1.KeyFolderInfo{folderOf("Chat/a"), folderOf("chat/c")},
			&limpetv1.KeyFolderInfo{Id: "f-a", Hard: true, Disk: lostDisk}, &limpetv1.KeyFolderInfo{Id: "f-c", WaitMs: 40_000, Disk: liveDisk})
		wantParts(t, c.explainAsText("chat/a"), "HARD", "disk-a", "one")
		wantParts(t, c.explainAsText("chat/c"), "SOFT", "40s", "disk-b", "two", "three")
		wantParts(t, c.explainAsText("two"), "disk-b")

		forget := func(disk, key string) error {
			return errorOf(c.admin.ForgetDisk(c.ctx, &limpetv1.ForgetDiskRequest{Disk: disk, Key: key}))
		}
		transporttest.WantError(t, forget("disk-b", ""), transporttest.Error{Code: codes.FailedPrecondition, Cause: cause.DiskInUse})
		transporttest.WantError(t, forget("disk-b", "chat/b"), transporttest.Error{Code: codes.NotFound, Cause: cause.FolderNotOnDisk})
		transporttest.WantError(t, forget("disk", ""), transporttest.Error{Code: codes.NotFound, Cause: cause.DiskUnknown})
		transporttest.WantError(t, forget("", ""), transporttest.Invalid("disk"))
		transporttest.WantError(t, forget("disk-a", "chat/"), transporttest.Invalid("key"))
		must(t)(nil, forget("disk-b", "Chat/c"))
		must(t)(nil, forget("disk-a", ""))
		liveDisk.SoftKeys = 0
		wantList("", 0, false, liveDisk)
		if hard, soft := folderOf("chat/a"), folderOf("chat/c"); hard != nil || soft != nil {
			t.Errorf("the keys still have the folders %v and %v", hard, soft)
		}
	})
}

func TestAdviceForKeysThatWaitForTheirDisk(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", hardFolder())
		w.createFolders("a", "b", "c")
		c.cluster.LoseLease(t, w.id, "killed")
		c.say("a", "b", "c")
		wantAdvice := func(code string, needed int64) {
			t.Helper()
			got := c.get()
			if room := got.GetInfo().GetRoom(); got.GetAdvice().GetCode() != code || room.GetWaitingForDisk() != 3 || room.GetNeeded() != needed {
				t.Errorf("got %v and %v, want %s and %d needed keys", got.GetAdvice(), room, code, needed)
			}
		}
		wantAdvice("NO_WORKER", 3) // an autoscaler must be able to start from zero
		c.addDiskWorker("two", "disk-b", hardFolder())
		wantAdvice("NO_DISK", 0)
		wantParts(t, c.explainAsText("chat/a"), cause.HardDiskGone.Name(), "disk-a", "limpet disk forget")
		early, err := metrics.Tenant(c.cluster.View(), c.cluster.Tenant, c.cluster.Wall())
		must(t)(early, err)
		wantParts(t, early, "\nlimpet_hard_keys_on_lost_disks 0\n")
		c.cluster.Advance(time.Minute + time.Second)
		if !slices.ContainsFunc(c.check().GetProblems(), func(p *limpetv1.WorkflowProblem) bool { return p.GetReason() == cause.HardDiskGone.Name() }) {
			t.Errorf("got the problems %v", c.check().GetProblems())
		}
		c.say("x", "y", "z")
		wantAdvice("NO_ROOM", 3)
		page, err := metrics.Tenant(c.cluster.View(), c.cluster.Tenant, c.cluster.Wall())
		must(t)(page, err)
		wantParts(t, page, "\nlimpet_hard_keys_on_lost_disks 3\n")
	})
}

// report sends a measurement of the worker's disk, or none like a worker of release 0.4.0.
func (w *diskWorker) report(space *limpetv1.DiskSpace) *limpetv1.CheckFoldersResponse {
	w.t.Helper()
	res, err := w.member.CheckFolders(w.t.Context(), &limpetv1.CheckFoldersRequest{WorkerId: string(w.id), DiskSpace: space})
	must(w.t)(res, err)
	return res
}

func TestFullDiskIsShown(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", hardFolder())
		for status, space := range map[string]*limpetv1.DiskSpace{
			"live": {FreeBytes: 50, TotalBytes: 100}, "full": {FreeBytes: 1, TotalBytes: 100, Shortage: limpetv1.DiskSpace_BYTES},
		} {
			w.report(space)
			seq := c.cluster.View().Seq()
			if w.report(&limpetv1.DiskSpace{FreeBytes: 2, TotalBytes: 100, Shortage: space.GetShortage()}); c.cluster.View().Seq() != seq {
				t.Error("a report without news has changed the state")
			}
			list, err := c.admin.ListDisks(c.ctx, &limpetv1.ListDisksRequest{})
			must(t)(list, err)
			want, full := &limpetv1.DiskInfo{Id: "disk-a", Status: status, Workers: []string{"one"}, WorkerCount: 1, Space: space}, []*limpetv1.FullDisk{}
			wantMessages(t, status, list.GetDisks(), want)
			if status == "full" {
				full = append(full, &limpetv1.FullDisk{Tenant: "default", Disk: want})
			}
			wantMessages(t, status, c.check().GetFullDisks(), full...)
			page, err := metrics.Tenant(c.cluster.View(), c.cluster.Tenant, c.cluster.Wall())
			must(t)(page, err)
			wantParts(t, page, fmt.Sprintf("\nlimpet_full_worker_disks %d\n", len(full)))
		}
		for field, bad := range map[string]*limpetv1.DiskSpace{"free_bytes": {FreeBytes: -1}, "total_bytes": {TotalBytes: -1}, "shortage": {Shortage: 99}} {
			_, err := w.member.CheckFolders(t.Context(), &limpetv1.CheckFoldersRequest{WorkerId: string(w.id), DiskSpace: bad})
			wantParts(t, fmt.Sprint(err), "InvalidArgument", "disk_space."+field)
		}
	})
}

func TestWorkerOfRelease040NeverMeetsAShortPath(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const short = "0123456789ab"
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", hardFolder())
		_, key := w.begin("a")
		needsLongPath := func() bool {
			res, err := w.member.GetFolder(t.Context(), &limpetv1.GetFolderRequest{WorkerId: string(w.id), Key: key, DiskSpace: &limpetv1.DiskSpace{}})
			must(t)(res, err)
			return res.GetNeedsLongPath()
		}
		c.addDiskWorker("elsewhere", "disk-b", hardFolder()).report(nil)
		old := c.addDiskWorker("old", "disk-a", hardFolder())
		before := needsLongPath()
		if old.report(nil); before || !needsLongPath() {
			t.Errorf("a long path is needed without the old worker (%t), or isn't needed with it", before)
		}
		w.put(key, creationOf(short))
		_, err := w.member.GetFolder(t.Context(), &limpetv1.GetFolderRequest{WorkerId: string(w.id), Key: key})
		wantParts(t, fmt.Sprint(err), "FailedPrecondition", "upgrade")
		must(t)(c.admin.DeleteStoredKeys(c.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"a"}}))
		if forOld, forNew := old.report(nil).GetDeleted(), w.report(&limpetv1.DiskSpace{}).GetDeleted(); len(forOld) != 0 || len(forNew) != 1 {
			t.Errorf("got the deleted folders %v for the old worker, and %v for the new one", forOld, forNew)
		}
	})
}

func TestTenantAtItsQuotaFillsNoFolder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", hardFolder())
		w.createFolders("old")
		must(t)(c.admin.SetTenant(c.ctx, &limpetv1.SetTenantRequest{Tenant: "default", Limits: &limpetv1.TenantLimits{StoredBytes: new(int64(1))}}))
		_, old := w.begin("old")
		w.getFolder(old)
		_, key := w.begin("new")
		_, err := w.member.GetFolder(t.Context(), &limpetv1.GetFolderRequest{WorkerId: string(w.id), Key: key})
		wantParts(t, fmt.Sprint(err), "ResourceExhausted", "chat/new")
	})
}

func TestWatcherOfAKeyWithOnlyAFolderIsResetByItsDeletion(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addDiskWorker("one", "disk-a", softFolder())
		stream, err := w.member.WatchKey(t.Context(), &limpetv1.WatchKeyRequest{Space: "chat", Key: "a"})
		must(t)(stream, err)
		var resets atomic.Int32
		go func() {
			for res, err := stream.Recv(); err == nil; res, err = stream.Recv() {
				for _, item := range res.GetItems() {
					if item.GetKind() == limpetv1.WatchItem_RESET {
						resets.Add(1)
					}
				}
			}
		}()
		wantResets := func(want int32) {
			t.Helper()
			if synctest.Wait(); resets.Load() != want {
				t.Fatalf("got %d resets, want %d", resets.Load(), want)
			}
		}
		wantResets(0)
		_, key := w.begin("a")
		for _, change := range []*limpetv1.FolderChange{creationOf("x"), {Operation: limpetv1.FolderChange_DROP, FolderId: "f-x"}, creationOf("y")} {
			w.put(key, change)
			wantResets(0)
		}
		must(t)(c.admin.DeleteStoredKeys(c.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"a"}}))
		wantResets(1)
	})
}

func TestOnlyHardKeysOfALostDiskCountAsBlocked(t *testing.T) {
	for want, folder := range map[say.Urgency]*limpetv1.FolderOptions{say.Blocked: hardFolder(), say.Wait: softFolder()} {
		testkit.AtOnce(t, func(t *testing.T) {
			c := newServedClass(t)
			w := c.addDiskWorker("one", "disk-a", folder)
			w.createFolders("a")
			c.cluster.LoseLease(t, w.id, "killed")
			c.say("a")
			got, err := c.admin.ListWaiting(c.ctx, &limpetv1.ListWaitingRequest{})
			if must(t)(got, err); got.GetGroups()[0].GetCode() != cause.HardDiskGone.Name() || got.GetGroups()[0].GetClass() != string(want) {
				t.Errorf("got %v, want the class %s", got, want)
			}
		})
	}
}

func TestThePlanOfADrainKnowsTheDisksOfKeys(t *testing.T) {
	for name, test := range map[string]struct {
		folder             *limpetv1.FolderOptions
		otherDisk, outcome string
	}{
		"HARD":      {hardFolder(), "disk-b", "times_out"},
		"SOFT":      {softFolder(), "disk-b", "waits"},
		"same disk": {hardFolder(), "disk-a", "moves"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				c := newServedClass(t)
				w := c.addDiskWorker("one", "disk-a", test.folder)
				_, key := w.begin("a")
				w.put(key, creationOf("a"))
				c.say("a")
				c.addDiskWorker("two", test.otherDisk, test.folder)
				plan, err := c.admin.PlanDrain(c.ctx, &limpetv1.PlanDrainRequest{Worker: "one"})
				if must(t)(plan, err); plan.GetRuns()[0].GetOutcome() != test.outcome || !strings.Contains(plan.GetKeys()[0].GetWhy(), "disk-a") {
					t.Errorf("got the plan %v", plan)
				}
			})
		})
	}
}
