package rest_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func appendItems(base, version string, items ...string) *limpetv1.Commit {
	return &limpetv1.Commit{BaseVersion: base, Version: version, Changes: []*limpetv1.FieldChange{{Name: "l", Operation: limpetv1.FieldChange_APPEND_ITEMS, Items: items}}}
}

// newListCluster stores items in the list l of the key chat/a, with the version v1. It returns the key's next call too.
func newListCluster(t *testing.T, items ...string) (*classCluster, *compat.AssignedAction) {
	t.Helper()
	b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
	b.post("/api/v1/call/chat/a/say?wait=0s", "")
	b.commit(b.nextTask(), appendItems("", "v1", items...))
	b.post("/api/v1/call/chat/a/say?wait=0s", "")
	return b, b.nextTask()
}

func itemsRequest(task *compat.AssignedAction, generation string, start int64, limit int32) *limpetv1.LoadItemsRequest {
	return &limpetv1.LoadItemsRequest{
		TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), List: "l", Generation: generation, Start: start, Limit: limit,
	}
}

func (b *classCluster) readPage(path string) (page storedjson.Page) {
	b.t.Helper()
	b.read(http.MethodGet, "/api/v1/state/"+path, "", &page)
	return page
}

func TestListIsReadInPages(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, _ := newListCluster(t, "[ 0,\n1 ]", "18446744073709551617", `"<b>\n"`, "null")
		for path, want := range map[string]string{
			"chat/a?list=l":                 `[[0,1] 18446744073709551617 "\u003cb\u003e\n" null] from 0, next 0 of 4`,
			"Chat/a?list=l&start=1&limit=1": "[18446744073709551617] from 1, next 2 of 4",
			"chat?key=a&list=l&last=1":      "[null] from 3, next 0 of 4",
			"chat/a?list=l&start=4":         "[] from 4, next 0 of 4",
			"chat/a?list=other":             "[] from 0, next 0 of 0",
			"chat/b?list=l&last=5":          "[] from 0, next 0 of 0",
		} {
			if p := b.readPage(path); fmt.Sprintf("%s from %d, next %d of %d", p.Items, p.Start, p.Next, p.Length) != want {
				t.Errorf("%s: got %s in %+v, want %s", path, p.Items, p, want)
			}
		}
		for query, field := range map[string]string{"list=": "list", "list=l&start=-1": "start", "list=l&limit=1001": "limit", "list=l&last=1&start=0": "last"} {
			wantError(t, b.do(http.MethodGet, "/api/v1/state/chat/a?"+query, ""), invalid(field))
		}
		if res := b.do(http.MethodGet, "/api/v1/state/chat/a", ""); !strings.Contains(res.Body.String(), `"lists":{"l":{"length":4,`) {
			t.Errorf("the key is %s", res.Body)
		}
	})
}

func TestGenerationSurvivesAnAppendButNoRestore(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, task := newListCluster(t, `"`+strings.Repeat("x", limpetv1.MaxCallItemBytes-2)+`"`)
		saved, first := b.cluster.View(), b.readPage("chat/a?list=l")
		b.commit(task, appendItems("v1", "v2", "1"))
		if p := b.readPage("chat/a?list=l"); p.Generation != first.Generation || len(p.Items) != 1 || p.Next != 1 {
			t.Errorf("got %d items of the generation %q, want only the large one of %q", len(p.Items), p.Generation, first.Generation)
		}
		if p := b.readPage("chat/a?list=l&last=2"); p.Start != 1 || len(p.Items) != 1 {
			t.Errorf("got %d items from %d on, want only the latest", len(p.Items), p.Start)
		}
		b.cluster.Restore(saved, 7)
		if p := b.readPage("chat/a?list=l"); p.Generation == first.Generation || p.Length != 1 {
			t.Errorf("got the generation %q and the length %d after a restore", p.Generation, p.Length)
		}
		if res, err := b.member.LoadItems(t.Context(), itemsRequest(task, "v1", 0, 1)); !res.GetIsStale() {
			t.Errorf("an attempt from before the restore isn't stale: %v", err)
		}
	})
}

func TestCallStartsAgainIfItReadsAnotherList(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, task := newListCluster(t, "0", "1", "2")
		for generation, limit := range map[string]int32{"v0": 1, "v1": 3} {
			if res, err := b.member.LoadItems(t.Context(), itemsRequest(task, generation, 1, limit)); !res.GetIsStale() || len(res.GetItems()) > 0 {
				t.Fatalf("%d items of %s: got %v and %v", limit, generation, res, err)
			}
			task = b.nextTask()
		}
		if res, err := b.member.LoadItems(t.Context(), itemsRequest(task, "v1", 1, 2)); fmt.Sprint(res.GetItems()) != "[1 2]" {
			t.Errorf("the third attempt has got %v and %v", res, err)
		}
	})
}

func TestOnlyTheWorkerOfAnAttemptReadsItsItems(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, task := newListCluster(t, "0")
		guess := itemsRequest(&compat.AssignedAction{TaskRunExternalId: task.GetTaskRunExternalId()}, "v1", 0, 1)
		if _, err := b.member.LoadItems(t.Context(), guess); status.Code(err) != codes.PermissionDenied {
			t.Errorf("got %v without the proof", err)
		}
		stranger := b.node.ClientWith(t, b.node.TokenOf(t, b.cluster.AddTenant(t, "other"), auth.RoleWorker))
		if res, err := limpetv1.NewMemberClient(stranger.Conn).LoadItems(t.Context(), itemsRequest(task, "v1", 0, 1)); !res.GetIsStale() {
			t.Errorf("another tenant has got %v and %v", res, err)
		}
	})
}

func TestItemsAreNeverSilentlyMissing(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, task := newListCluster(t, "0")
		var header, trailer metadata.MD
		b.must(b.member.ListStates(t.Context(), &limpetv1.ListStatesRequest{Space: "chat", WithValues: true}, grpc.Header(&header), grpc.Trailer(&trailer)))
		transporttest.WantWarnings(t, "the export of an old program", metadata.Join(header, trailer).Get(limpetv1.HeaderWarning), "stored lists")

		b.cluster.LoseValues()
		_, loadErr := b.member.LoadItems(t.Context(), itemsRequest(task, "v1", 0, 1))
		_, readErr := b.member.ReadList(t.Context(), &limpetv1.ReadListRequest{Space: "chat", Key: "a", List: "l"})
		_, listErr := b.member.ListStates(t.Context(), &limpetv1.ListStatesRequest{Space: "chat", WithItems: true})
		for _, err := range []error{loadErr, readErr, listErr} {
			if status.Code(err) != codes.Unavailable {
				t.Errorf("got %v without the rows, want Unavailable", err)
			}
		}
	})
}

func cutItems(kept int64, items ...string) *limpetv1.Commit {
	c := appendItems("v1", "v2", items...)
	c.Changes[0].Operation, c.Changes[0].KeptItems = limpetv1.FieldChange_CUT_ITEMS, kept
	return c
}

func TestCutChangesTheGenerationForReadersAndWorkers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, task := newListCluster(t, "0", "1", "2")
		before := b.readPage("chat/a?list=l")
		b.commit(task, cutItems(2, "7"))
		b.commit(task, cutItems(2, "7"))
		if p := b.readPage("chat/a?list=l"); fmt.Sprintf("%s", p.Items) != "[0 1 7]" || p.Generation == before.Generation {
			t.Errorf("got %s in the generation %q, after %q", p.Items, p.Generation, before.Generation)
		}
		task = b.begin("say")
		if res, err := b.member.LoadItems(t.Context(), itemsRequest(task, "v2", 0, 3)); fmt.Sprint(res.GetItems()) != "[0 1 7]" {
			t.Errorf("the next call has got %v and %v", res, err)
		}
		if res, err := b.member.LoadItems(t.Context(), itemsRequest(task, "v1", 0, 1)); !res.GetIsStale() {
			t.Errorf("a read of the old generation has got %v and %v", res, err)
		}
	})
}

func TestBadCutFailsItsCallAndKeepsTheList(t *testing.T) {
	for name, spoil := range map[string]func(*limpetv1.Commit){
		"nothing is kept":                      func(c *limpetv1.Commit) { c.Changes[0].KeptItems = 0 },
		"a negative length":                    func(c *limpetv1.Commit) { c.Changes[0].KeptItems = -1 },
		"nothing is cut":                       func(c *limpetv1.Commit) { c.Changes[0].KeptItems = 3 },
		"another list":                         func(c *limpetv1.Commit) { c.Changes[0].Name = "other" },
		"a destroyed key":                      func(c *limpetv1.Commit) { c.Destroy = true },
		"an append":                            func(c *limpetv1.Commit) { c.Changes[0].Operation = limpetv1.FieldChange_APPEND_ITEMS },
		"checksums that the worker has chosen": func(c *limpetv1.Commit) { c.Changes[0].Cut = &limpetv1.ListCut{} },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b, task := newListCluster(t, "0", "1", "2")
				c := cutItems(1)
				spoil(c)
				b.commit(task, c)
				wantCodeOfCall(t, b.do(http.MethodGet, "/api/v1/calls/"+task.GetWorkflowRunId(), ""), taskerror.BadState, "")
				if p := b.readPage("chat/a?list=l"); p.Length != 3 {
					t.Errorf("the call has left %d items", p.Length)
				}
			})
		})
	}
}

func TestCutAtANodeWithoutTheRowsLeavesTheCallToAnotherNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, task := newListCluster(t, "0", "1")
		b.cluster.LoseValues()
		_, err := b.member.CommitCall(t.Context(), &limpetv1.CommitCallRequest{
			TaskRunId: task.GetTaskRunExternalId(), Proof: task.GetJobRunId(), Output: "{}", Commit: cutItems(1),
		})
		if status.Code(err) != codes.Unavailable {
			t.Errorf("got %v, want Unavailable", err)
		}
		wantCall(t, b.do(http.MethodGet, "/api/v1/calls/"+task.GetWorkflowRunId()+"?wait=0s", ""), http.StatusAccepted, "RUNNING", "null")
	})
}

func TestPageHasAnItemThatIsLargerThanAPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		large := `"` + strings.Repeat("x", limpetv1.MaxCallItemBytes-3) + `"`
		b, task := newListCluster(t, "0", large)
		for _, query := range []string{"start=1", "last=2"} {
			if p := b.readPage("chat/a?list=l&" + query); p.Start != 1 || len(p.Items) != 1 || string(p.Items[0]) != large {
				t.Errorf("%s: got %d items from %d on, want only the large one", query, len(p.Items), p.Start)
			}
		}
		if res, err := b.member.LoadItems(t.Context(), itemsRequest(task, "v1", 1, 1)); len(res.GetItems()) != 1 {
			t.Errorf("a worker has got %d items and %v", len(res.GetItems()), err)
		}
	})
}
