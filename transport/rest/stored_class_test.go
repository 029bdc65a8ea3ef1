package rest_test

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// classCluster has a worker for the method chat.say of a class with options.
type classCluster struct {
	*callCluster

	member   limpetv1.MemberClient
	workerID state.WorkerID
}

// classWorkflow names its task as the libraries do.
func classWorkflow() *compatv1.CreateWorkflowVersionRequest {
	w := methodWorkflow()
	w.Tasks[0].ReadableId = "say"
	return w
}

func newClassCluster(t *testing.T, options *limpetv1.ClassOptions) *classCluster {
	t.Helper()
	b := &classCluster{callCluster: &callCluster{testCluster: newTestCluster(t), t: t}}
	b.client, b.callsWait = b.node.Client(t), true
	b.member = limpetv1.NewMemberClient(b.client.Conn)
	w := classWorkflow()
	if options.GetStored() {
		w.Tasks[0].Action += limpetv1.StoredActionSuffix
	}
	encoded, _ := proto.Marshal(w)
	b.must(b.member.PutClassWorkflow(t.Context(), &limpetv1.PutClassWorkflowRequest{Workflow: encoded, Options: options}))
	b.workerID = b.client.Register(t, workerRequest("one", slices.Compact([]string{"chat.say:call", w.GetTasks()[0].GetAction()})...))
	b.worker = b.client.Listen(t, b.workerID)
	return b
}

func (b *classCluster) must(_ any, err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *classCluster) commit(task *compat.AssignedAction, c *limpetv1.Commit) {
	b.t.Helper()
	b.commitOutput(task, c, `{"output":1}`)
}

func (b *classCluster) commitOutput(task *compat.AssignedAction, c *limpetv1.Commit, output string) {
	b.t.Helper()
	b.must(b.member.CommitCall(b.t.Context(), &limpetv1.CommitCallRequest{
		TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), Output: output, Commit: c,
	}))
}

func setField(base, version, value string) *limpetv1.Commit {
	return &limpetv1.Commit{BaseVersion: base, Version: version, Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: value}}}
}

func (b *classCluster) wantState(want string) {
	b.t.Helper()
	const key = "a"
	res, err := b.member.GetState(b.t.Context(), &limpetv1.GetStateRequest{Space: "chat", Key: key})
	if got := string(storedjson.Describe(res.GetStored(), true).State); err != nil || got != want {
		b.t.Errorf("key %q has the state %s and the error %v, want %s", key, got, err, want)
	}
}

func TestCommitCountsOnlyForTheCurrentAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
		pending := b.start("/api/v1/call/chat/a/say", "")
		first := b.nextTask()
		b.worker.Failed(t, first, "once")
		second := b.nextTask()
		b.commit(first, setField("", "late", "1"))
		b.wantState("{}")
		b.commit(second, setField("", "v1", "[ 2 ]"))
		b.commit(second, setField("v1", "again", "3"))
		wantCall(t, now(t, pending), http.StatusOK, "COMPLETED", "1")
		b.wantState(`{"n":[2]}`)

		b.post("/api/v1/call/chat/a/say?wait=0s", "")
		task := b.nextTask()
		if !strings.Contains(task.GetAdditionalMetadata(), `"`+limpetv1.MetadataPinVersion+`":"v1"`) {
			t.Errorf("the assignment has the metadata %s, want the version v1", task.GetAdditionalMetadata())
		}
		load := func(c *transporttest.Client, worker state.WorkerID, task *compat.AssignedAction) (*limpetv1.LoadStateResponse, error) {
			return limpetv1.NewMemberClient(c.Conn).LoadState(t.Context(), &limpetv1.LoadStateRequest{WorkerId: string(worker), TaskRunId: task.GetTaskRunExternalId()})
		}
		if got, err := load(b.client, b.workerID, task); err != nil || got.GetVersion() != "v1" || got.GetFields()[0].GetValue() != "[2]" {
			t.Errorf("got the state %v and the error %v", got, err)
		}
		if _, err := load(b.client, b.workerID, second); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("got %v for a call that has ended", err)
		}
		if _, err := load(b.client, b.client.Register(t, workerRequest("other", "x:x")), task); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("got %v for the call of another worker", err)
		}
		stranger := b.node.ClientWith(t, b.node.TokenOf(t, b.cluster.AddTenant(t, "other"), auth.RoleWorker))
		if _, err := load(stranger, b.workerID, task); status.Code(err) != codes.NotFound {
			t.Errorf("got %v for the call of another tenant", err)
		}
	})
}

func TestUnreadableValuesAreNeverAnEmptyState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
		b.post("/api/v1/call/chat/a/say?wait=0s", "")
		b.commit(b.nextTask(), setField("", "v1", `"`+strings.Repeat("x", 1000)+`"`))
		b.post("/api/v1/call/chat/a/say?wait=0s", "")
		task := b.nextTask()
		b.cluster.LoseValues()

		ctx := t.Context()
		errorOf := func(_ any, err error) error { return err }
		for name, err := range map[string]error{
			"LoadState":  errorOf(b.member.LoadState(ctx, &limpetv1.LoadStateRequest{WorkerId: string(b.workerID), TaskRunId: task.GetTaskRunExternalId()})),
			"GetState":   errorOf(b.member.GetState(ctx, &limpetv1.GetStateRequest{Space: "chat", Key: "a"})),
			"ListStates": errorOf(b.member.ListStates(ctx, &limpetv1.ListStatesRequest{Space: "chat", WithValues: true})),
		} {
			if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "try another node") {
				t.Errorf("%s: got the error %v, want Unavailable", name, err)
			}
		}
		if got, err := b.member.ListStates(ctx, &limpetv1.ListStatesRequest{Space: "chat"}); err != nil || len(got.GetKeys()) != 1 {
			t.Errorf("a list without values has %v and the error %v, want the key", got, err)
		}
	})
}

func TestCommitInTheStreamOfCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
		pending := b.start("/api/v1/call/chat/a/say", "")
		task := b.nextTask()
		request, _ := proto.Marshal(&limpetv1.CommitCallRequest{
			TaskRunId: task.GetTaskRunExternalId(), Proof: task.GetJobRunId(), Output: `{"output":1}`, Commit: setField("", "v1", "2"),
		})
		stream, err := b.member.StreamCalls(t.Context())
		b.must(nil, err)
		b.must(nil, stream.Send(&limpetv1.StreamCallsRequest{Calls: []*limpetv1.StreamedCall{{Id: 1, Kind: limpetv1.StreamedCall_COMMIT, Request: request}}}))
		wantCall(t, now(t, pending), http.StatusOK, "COMPLETED", "1")
		b.wantState(`{"n":2}`)
	})
}

func TestUnstoredWorkerOfAStoredClassIsWarned(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
		var header, trailer metadata.MD
		b.must(b.client.Admin.PutWorkflow(t.Context(), classWorkflow(), grpc.Header(&header), grpc.Trailer(&trailer)))
		transporttest.WantWarnings(t, "an old worker", metadata.Join(header, trailer).Get(limpetv1.HeaderWarning), "stored")
	})
}

func TestBadCommitFailsTheCall(t *testing.T) {
	for _, c := range []struct {
		commit *limpetv1.Commit
		code   string
	}{
		{nil, taskerror.BadState},
		{setField("", "v1", "{"), taskerror.BadState},
		{appendItems("", "v1", "1\n2"), taskerror.BadState},
		{appendItems("", "v1", "1", " "), taskerror.BadState},
		{appendItems("", "v1", `"\uDE00"`), taskerror.BadState},
		{appendItems("", "", "1"), taskerror.BadState},
		{appendItems("", "v1", "1", strings.Repeat(" ", limpetv1.MaxCallItemBytes)), taskerror.StateLimit},
		{setField("", "", "1"), taskerror.BadState},
		{setField("", "v1", `"`+strings.Repeat("x", limpetv1.MaxStoredKeyBytes)+`"`), taskerror.StateLimit},
		{setField("", "v1", `"`+strings.Repeat("x", 1000)+`"`), taskerror.StateLimit}, // exceeds the tenant's limit
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
			b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
				TenantId: string(b.cluster.Tenant), Limits: &limpetv1.TenantLimits{StoredBytes: new(int64(1000))},
			}}})
			pending := b.start("/api/v1/call/chat/a/say", "")
			b.commit(b.nextTask(), c.commit)
			wantCodeOfCall(t, now(t, pending), c.code, "")
			b.wantState("{}")
		})
	}
}

func TestStateOfAnyKeyCanBeReadAndListed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClassCluster(t, &limpetv1.ClassOptions{Stored: true})
		keys := []string{".", "..", "/", "a b", "a/b", "ü"}
		const value = `[18446744073709551617,"<b>\u001b"]`
		for _, key := range keys {
			b.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "chat.say", Input: `{"key":"` + key + `"}`})
			b.commit(b.nextTask(), setField("", "v1", value))
		}
		want := `{"n":[18446744073709551617,"\u003cb\u003e\u001b"]}`
		for i, key := range keys {
			paths := []string{"chat?key=" + url.QueryEscape(key)}
			if i > 2 {
				paths = append(paths, "Chat/"+url.PathEscape(key))
			}
			for _, path := range paths {
				var got storedjson.Key
				if b.read(http.MethodGet, "/api/v1/state/"+path, "", &got); got.Key != key || string(got.State) != want {
					t.Errorf("%s: got the key %q with the state %s", path, got.Key, got.State)
				}
			}
		}
		for query, want := range map[string]string{"limit=2": ".|..|>..", "limit=2&after=..": "/|a b|>a b", "prefix=a&after=a+b": "a/b|>", "prefix=x": ">", "prefix=a/&values=true": "a/b" + want + "|>"} {
			var page struct {
				Rows []storedjson.Key
				Next string
			}
			b.read(http.MethodGet, "/api/v1/state/chat?"+query, "", &page)
			var rows []byte
			for _, row := range page.Rows {
				rows = append(rows, row.Key+string(row.State)+"|"...)
			}
			if got := string(rows) + ">" + page.Next; got != want {
				t.Errorf("%s: got %q, want %q", query, got, want)
			}
		}
		wantError(t, b.do(http.MethodGet, "/api/v1/state/chat/none", ""), notFound("key"))
		wantError(t, b.do(http.MethodGet, "/api/v1/state/chat?limit=1001", ""), invalid("limit"))
		wantError(t, b.do(http.MethodGet, "/api/v1/state/chat?key=a&prefix=a", ""), invalid("key"))
	})
}

func TestUnrecordedCallLeavesOnlyItsStatus(t *testing.T) {
	const marker = "SECRET"
	for wantStatus, wantHTTP := range map[string]int{"COMPLETED": http.StatusGone, "FAILED": http.StatusUnprocessableEntity} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newClassCluster(t, &limpetv1.ClassOptions{Unrecorded: true})
			const path, body, key = "/api/v1/call/chat/a/say?metadata=m:" + marker, `"` + marker + `"`, "Idempotency-Key: k"
			b.post(path+"&wait=0s", body, key)
			task := b.nextTask()
			b.stream(task, 0, marker)
			b.must(b.client.Events.PutLog(t.Context(), &compat.PutLogRequest{TaskRunExternalId: task.GetTaskRunExternalId(), Message: marker}))
			b.worker.Failed(t, task, marker)
			if task = b.nextTask(); wantStatus == "FAILED" {
				b.worker.Failed(t, task, marker)
			} else {
				b.worker.Completed(t, task, `{"output":`+body+`}`)
			}
			b.cluster.Advance(50 * time.Minute)
			run := task.GetWorkflowRunId()

			record, err := b.node.Past(t.Context(), b.cluster.Tenant, run)
			if record == nil {
				t.Fatalf("the run is not in the history: %v", err)
			}
			// JSON has bytes in base64, where the marker can have three forms.
			text, _ := json.Marshal(record)
			for _, form := range []string{marker, "U0VDUkVU", "NFQ1JFV", "TRUNSRV"} {
				if bytes.Contains(text, []byte(form)) {
					t.Errorf("the record contains the marker: %s", text)
				}
			}

			repeated := b.post(path, body, key)
			wantCodeOfCall(t, repeated, taskerror.NotRecorded, "")
			if got := wantCall(t, repeated, wantHTTP, wantStatus, "null"); got.Run != run {
				t.Errorf("the repeated call has the run %s, want %s", got.Run, run)
			}
			wantCall(t, b.do(http.MethodGet, "/api/v1/calls/"+run, ""), wantHTTP, wantStatus, "null")
			wantError(t, b.post(path, `"other"`, key), conflict("Idempotency-Key"))
			if events := b.post(path, body, key, wantEvents).Body.String(); !strings.Contains(events, taskerror.NotRecorded) {
				t.Errorf("got the events %s", events)
			}
			if got, err := b.member.GetCall(t.Context(), &limpetv1.GetCallRequest{RunId: run}); got.GetStatus() != wantStatus || got.GetCode() != taskerror.NotRecorded {
				t.Errorf("got the call %v and the error %v", got, err)
			}
			if got, err := b.client.Admin.GetRunDetails(t.Context(), &compatv1.GetRunDetailsRequest{ExternalId: run}); got.GetStatus() != compatv1.RunStatus_FAILED {
				t.Errorf("an SDK would take %v for a result; the error is %v", got, err)
			}
			_, _ = b.client.Admin.ReplayTasks(t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: []string{run}}) // must start nothing
			b.worker.WantNothing(t)
		})
	}
}
