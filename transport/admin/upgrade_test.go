package admin_test

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func errorOf(_ any, err error) error { return err }

// workflowWith returns a workflow with the given task. The task gets its name from the workflow.
func workflowWith(name string, task *compatv1.CreateTaskOpts) *compatv1.CreateWorkflowVersionRequest {
	task.ReadableId, task.Action = "t", name+":t"
	return &compatv1.CreateWorkflowVersionRequest{Name: name, Tasks: []*compatv1.CreateTaskOpts{task}}
}

// withFolder adds the header with which a worker registers a disk, and the class chat with a folder.
func withFolder(ctx context.Context, disk string, folder *limpetv1.FolderOptions) context.Context {
	header, _ := proto.Marshal(&limpetv1.WorkerClasses{Disk: disk, Classes: []*limpetv1.WorkerClass{{Space: "chat", Folder: folder}}})
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderClasses, string(header))
}

// withClass adds the header with which a worker registers a class.
func withClass(ctx context.Context, c *limpetv1.WorkerClass) context.Context {
	header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{c}})
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderClasses, string(header))
}

func TestFeaturesAreRefusedAlikeDuringAnUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, state.FirstLevel)
		b.startHardRun(t)
		a, ctx, sdk := b.admin, b.ctx, b.node.Client(t)
		// trigger registers a workflow, which must succeed during an upgrade too, and returns the error of its trigger.
		trigger := func(w *compatv1.CreateWorkflowVersionRequest) error {
			must(t)(sdk.Admin.PutWorkflow(ctx, w))
			return errorOf(a.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: w.GetName()}))
		}
		putClass := func(options *limpetv1.ClassOptions) error {
			return errorOf(limpetv1.NewMemberClient(sdk.Conn).PutClassWorkflow(ctx, &limpetv1.PutClassWorkflowRequest{Options: options}))
		}
		watchKey := func() error {
			stream, err := limpetv1.NewMemberClient(sdk.Conn).WatchKey(ctx, &limpetv1.WatchKeyRequest{Space: "chat", Key: "17"})
			must(t)(stream, err)
			return errorOf(stream.Recv())
		}
		openTunnel := func() error {
			stream, err := limpetv1.NewMemberClient(sdk.Conn).OpenTunnel(ctx)
			must(t)(stream, err)
			return errorOf(stream.Recv())
		}
		limit := func() []*compatv1.Concurrency {
			return []*compatv1.Concurrency{{Expression: "input.key", MaxRuns: new(int32(1))}}
		}
		const restart = `{"` + limpetv1.MetadataOnLost + `":"restart"}`
		const tokenID = "00000000-0000-7000-8000-000000000001"
		webhook := &limpetv1.CreateWebhookRequest{
			Name: "h", Source: "GENERIC", EventKey: `"e"`, AuthType: "BASIC", Username: "u", Secret: "a long secret",
		}
		otherCase := workflowWith("w", &compatv1.CreateTaskOpts{})
		const keyed = `{"` + limpetv1.MetadataKey + `":"chat/17"}`
		keyLimit := []*compatv1.Concurrency{{Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.chat"}}

		for i, c := range []struct {
			feature feature.Feature
			err     error
		}{
			// The node checks the command.
			{feature.Topics, errorOf(sdk.Streams.Publish(ctx, &compatv1.PublishStreamMessageRequest{Topic: "t", Payload: []byte("a")}))},
			{feature.Topics, errorOf(a.SetTenant(ctx, &limpetv1.SetTenantRequest{Tenant: "default", Limits: &limpetv1.TenantLimits{TopicSeconds: new(int64(1))}}))},
			{feature.Tenants, errorOf(a.CreateTenant(ctx, &limpetv1.CreateTenantRequest{Name: "other"}))},
			{feature.TokenRevocation, errorOf(a.RevokeToken(ctx, &limpetv1.RevokeTokenRequest{Token: tokenID}))},
			{feature.Schedules, errorOf(a.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "W", Name: "s", Cron: "* * * * *"}))},
			{feature.EventFilters, errorOf(a.CreateFilter(ctx, &limpetv1.CreateFilterRequest{Workflow: "W", Scope: "s", Expression: "true"}))},
			{feature.Webhooks, errorOf(a.CreateWebhook(ctx, webhook))},
			{feature.RateLimits, errorOf(a.PutRateLimit(ctx, &limpetv1.PutRateLimitRequest{Key: "k", Limit: 1, Window: "minute"}))},
			{feature.RateLimitResume, errorOf(a.PauseRateLimit(ctx, &limpetv1.PauseRateLimitRequest{Key: "k"}))},
			{feature.KeyRelease, errorOf(a.ReleaseKey(ctx, &limpetv1.ReleaseKeyRequest{Key: "k"}))},
			{feature.WorkflowPause, errorOf(a.PauseWorkflow(ctx, &limpetv1.PauseWorkflowRequest{Workflow: "W"}))},
			{feature.RestartOnLost, errorOf(a.SetWorkflowPolicy(ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "W", OnLost: "restart"}))},
			{feature.RestartOnLost, errorOf(a.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "W", Metadata: restart}))},
			{feature.RestartOnLost, errorOf(a.PlanRun(ctx, &limpetv1.PlanRunRequest{Workflow: "W", Metadata: restart}))},
			{feature.StickyKeys, errorOf(a.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "W", Metadata: keyed}))},
			{feature.NamedWorkers, errorOf(a.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "W", Metadata: `{"limpet.worker":"w"}`}))},
			{feature.StickyKeys, errorOf(a.PlanRun(ctx, &limpetv1.PlanRunRequest{Workflow: "W", Metadata: keyed}))},

			{feature.StoredClasses, errorOf(a.SetTenant(ctx, &limpetv1.SetTenantRequest{Tenant: "default", Limits: &limpetv1.TenantLimits{StoredBytes: new(int64(1))}}))},
			{feature.StoredClasses, errorOf(a.DeleteStoredKeys(ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"17"}}))},
			{feature.StoredClasses, errorOf(a.ImportStoredKeys(ctx, &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{
				Space: "chat", Key: "17", Commit: &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "say"}}},
			}}}))},
			{feature.UnchangedImports, errorOf(a.ImportStoredKeys(ctx, &limpetv1.ImportStoredKeysRequest{ReplaceUnchanged: true, Keys: []*limpetv1.ImportedKey{{
				Space: "chat", Key: "17", Commit: &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "say"}}},
			}}}))},
			{feature.StoredLists, errorOf(a.ImportStoredKeys(ctx, &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{
				Space: "chat", Key: "17", Commit: &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "l", Operation: limpetv1.FieldChange_APPEND_ITEMS}}},
			}}}))},
			{feature.StoredLists, errorOf(a.UploadListPart(ctx, &limpetv1.UploadListPartRequest{Part: &limpetv1.ListPart{
				Space: "chat", Key: "17", Part: &limpetv1.UploadPart{Id: tokenID, Number: 1},
			}}))},
			{feature.Folders, errorOf(a.ForgetDisk(ctx, &limpetv1.ForgetDiskRequest{Disk: "disk"}))},

			// The handler requires the feature.
			{feature.StoredClasses, putClass(&limpetv1.ClassOptions{Stored: true})},
			{feature.SharedMethods, putClass(&limpetv1.ClassOptions{Shared: true})},
			{feature.WorkerClasses, putClass(nil)},
			{feature.KeyEvents, watchKey()},
			{feature.Folders, errorOf(sdk.Dispatcher.Register(withFolder(ctx, "disk", &limpetv1.FolderOptions{}), &compat.WorkerRegisterRequest{
				WorkerName: "w", Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("state=memory")}},
			}))},
			{feature.Folders, errorOf(limpetv1.NewMemberClient(sdk.Conn).CheckFolders(ctx, &limpetv1.CheckFoldersRequest{WorkerId: tokenID}))},
			{feature.Ports, errorOf(sdk.Dispatcher.Register(withClass(ctx, &limpetv1.WorkerClass{Space: "chat", Ports: &limpetv1.PortOptions{}}), &compat.WorkerRegisterRequest{
				WorkerName: "w", Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("state=memory")}},
			}))},
			{feature.Ports, openTunnel()},
			{feature.Resources, errorOf(sdk.Dispatcher.Register(withClass(ctx, &limpetv1.WorkerClass{Space: "chat", Resource: &limpetv1.ResourceOptions{Name: "gpu"}}), &compat.WorkerRegisterRequest{
				WorkerName: "w", Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("state=memory")}},
			}))},
			{feature.Resources, errorOf(limpetv1.NewMemberClient(sdk.Conn).ClaimResource(ctx, &limpetv1.ClaimResourceRequest{
				WorkerId: tokenID, Key: &limpetv1.FencedKey{Space: "chat", Key: "17", Fence: 1}, Amount: 1,
			}))},
			{feature.ValuesOnDisk, errorOf(a.ChangeSettings(ctx, &limpetv1.ChangeSettingsRequest{Settings: map[string]string{"erase-within": "1h"}}))},
			{feature.MethodSteps, errorOf(limpetv1.NewMemberClient(sdk.Conn).LoadSteps(ctx, &limpetv1.LoadStepsRequest{TaskRunId: tokenID}))},
			{feature.StepHistory, errorOf(limpetv1.NewMemberClient(sdk.Conn).PutStep(ctx, &limpetv1.PutStepRequest{
				TaskRunId: tokenID, Step: &limpetv1.MethodStep{Name: "n", Count: 1, Status: limpetv1.MethodStep_RAISED, Order: 1},
			}))},
			{feature.InnerSteps, errorOf(limpetv1.NewMemberClient(sdk.Conn).PutStep(ctx, &limpetv1.PutStepRequest{
				TaskRunId: tokenID, Step: &limpetv1.MethodStep{Name: "1:tool\x00pay", Count: 1, Status: limpetv1.MethodStep_STARTED},
			}))},
			{feature.LongAnswers, errorOf(limpetv1.NewMemberClient(sdk.Conn).PutText(ctx, &limpetv1.PutTextRequest{TaskRunId: tokenID, DroppedIndex: new(int64(0))}))},
			{feature.LargeTurns, errorOf(a.UploadListPart(ctx, &limpetv1.UploadListPartRequest{Part: &limpetv1.ListPart{
				Space: "chat", Key: "17", Part: &limpetv1.UploadPart{Id: tokenID, Number: 1}, Changes: []*limpetv1.FieldChange{{
					Name: "l", Operation: limpetv1.FieldChange_APPEND_ITEMS, Items: []string{strings.Repeat("1", limpetv1.MaxTurnBytesOfLevel9+1)},
				}},
			}}))},
			{feature.ForgottenSteps, errorOf(a.ForgetStep(ctx, &limpetv1.ForgetStepRequest{Name: "n", Space: "chat", Key: "17", Timer: "t"}))},
			{feature.ContinuedCalls, errorOf(a.ForgetStep(ctx, &limpetv1.ForgetStepRequest{Call: tokenID, Space: "chat", Key: "17", Timer: "t"}))},
			{feature.TimerOnlyMethods, putClass(&limpetv1.ClassOptions{Stored: true, TimerOnly: true})},
			{feature.Tickets, errorOf(limpetv1.NewMemberClient(sdk.Conn).CreateTicket(ctx, &limpetv1.CreateTicketRequest{Space: "chat", Key: "17", User: "ada", Watch: true}))},
			{feature.Ports, errorOf(limpetv1.NewMemberClient(sdk.Conn).CreateUrl(ctx, &limpetv1.CreateUrlRequest{Space: "chat", Key: "17", Port: "web", User: "ada"}))},
			{feature.StreamedValues, errorOf(limpetv1.NewMemberClient(sdk.Conn).PutText(ctx, &limpetv1.PutTextRequest{
				TaskRunId: tokenID, Chunks: []*limpetv1.TextChunk{{Text: "1", IsJson: true}},
			}))},
			{feature.UnrecordedRuns, putClass(&limpetv1.ClassOptions{Unrecorded: true})},
			{feature.StickyKeys, errorOf(a.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "W", Name: "s", Cron: "* * * * *", Metadata: keyed}))},
			{feature.NamedWorkers, errorOf(a.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "W", Name: "s", Cron: "* * * * *", Metadata: `{"limpet.worker":"w"}`}))},
			{feature.TokenRecords, errorOf(a.ListTokens(ctx, &limpetv1.ListTokensRequest{}))},
			{feature.TokenRecords, errorOf(a.RevokeToken(ctx, &limpetv1.RevokeTokenRequest{Token: tokenID, WithMade: true}))},
			{feature.TokenRoles, errorOf(a.CreateToken(ctx, &limpetv1.CreateTokenRequest{Role: string(auth.RoleRead)}))},
			{feature.KeyRetirement, errorOf(a.RevokeToken(ctx, &limpetv1.RevokeTokenRequest{OldKeys: true}))},
			{feature.Cleanup, errorOf(a.SetWorkflowPolicy(ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "W", Cleanup: new("free")}))},

			// The state machine refuses the command.
			{feature.DeleteWithRuns, errorOf(a.DeleteWorkflow(ctx, &limpetv1.DeleteWorkflowRequest{Workflow: "W"}))},
			{feature.CaseSensitiveNames, errorOf(sdk.Admin.PutWorkflow(ctx, otherCase))},
			{feature.ConcurrencyLimits, trigger(workflowWith("limited", &compatv1.CreateTaskOpts{Concurrency: limit()}))},
			{feature.StickyKeys, trigger(workflowWith("keyed", &compatv1.CreateTaskOpts{Concurrency: keyLimit}))},
			{feature.ReassignmentLimits, trigger(workflowWith("once", &compatv1.CreateTaskOpts{MaxReassignmentsAllowed: new(int32(0))}))},
			{feature.DurableTasks, trigger(workflowWith("both", &compatv1.CreateTaskOpts{Concurrency: limit(), IsDurable: true}))},
		} {
			t.Logf("row %d: %s", i, c.feature)
			transporttest.WantError(t, c.err, transporttest.Error{
				Code: codes.FailedPrecondition, Cause: cause.NodesTooOld, Field: "cluster level", Got: strconv.Itoa(state.FirstLevel),
				Names: []string{c.feature.String(), transporttest.OldNode},
			})
			httpStatus, exitCode := apierror.HTTPStatus(c.err), apierror.ExitCode(c.err)
			if httpStatus != http.StatusConflict || exitCode != 5 {
				t.Errorf("got the HTTP status %d and the exit code %d, want 409 and 5", httpStatus, exitCode)
			}
			// SDKs stop for good if a stream ends with FailedPrecondition.
			if code := status.Code(apierror.StreamStatus(c.err)); code != codes.Unavailable {
				t.Errorf("a stream would end with %s, want Unavailable", code)
			}
		}

		// A worker can avoid this refusal with the spelling of the existing workflow, so the error names it.
		transporttest.WantError(t, errorOf(sdk.Admin.PutWorkflow(ctx, otherCase)), transporttest.Error{
			Code: codes.FailedPrecondition, Cause: cause.NodesTooOld, Field: "cluster level", Names: []string{`"W"`},
		})

		// No upgrade helps a workflow that also has an option which Limpet doesn't support.
		never := workflowWith("never", &compatv1.CreateTaskOpts{IsDurable: true})
		never.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 0x01})
		transporttest.WantError(t, trigger(never), refusalFor(codes.Unimplemented, "name", cause.WorkflowNotServed))
	})
}
