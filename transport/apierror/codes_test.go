package apierror_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

func TestStatusOfEveryError(t *testing.T) {
	refusal := func(c fsm.Code) error {
		return fmt.Errorf("trigger: %w", &fsm.Refusal{Code: c, Field: "f", Got: "g", Want: "w"})
	}
	for _, c := range []struct {
		name          string
		err           error
		unary, stream codes.Code
	}{
		{"none", nil, codes.OK, codes.OK},
		{"invalid", refusal(fsm.CodeInvalid), codes.InvalidArgument, codes.InvalidArgument},
		{"not found", refusal(fsm.CodeNotFound), codes.NotFound, codes.NotFound},
		{"conflict", refusal(fsm.CodeConflict), codes.FailedPrecondition, codes.Unavailable},
		{"stale", refusal(fsm.CodeStale), codes.Unavailable, codes.Unavailable},
		{"unsupported", refusal(fsm.CodeUnsupported), codes.Unimplemented, codes.Unimplemented},
		{"exhausted", refusal(fsm.CodeExhausted), codes.ResourceExhausted, codes.Unavailable},
		{"fenced", refusal(fsm.CodeFenced), codes.FailedPrecondition, codes.FailedPrecondition},
		{"denied", refusal(fsm.CodeDenied), codes.PermissionDenied, codes.Unavailable},
		{"no token", &auth.Error{Kind: auth.Unauthenticated}, codes.Unauthenticated, codes.Unauthenticated},
		{"no role", &auth.Error{Kind: auth.Forbidden}, codes.PermissionDenied, codes.PermissionDenied},
		{"no cluster", &auth.Error{Kind: auth.NotReady}, codes.Unavailable, codes.Unavailable},
		{"cancelled", context.Canceled, codes.Canceled, codes.Unavailable},
		{"late", context.DeadlineExceeded, codes.Unavailable, codes.Unavailable},
		{"other", io.ErrUnexpectedEOF, codes.Unavailable, codes.Unavailable},
		{"panic", status.Error(codes.Internal, "x"), codes.Internal, codes.Unavailable},
		{"try again", apierror.Unavailable("x"), codes.Unavailable, codes.Unavailable},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := status.Code(apierror.Status(c.err)); got != c.unary {
				t.Errorf("unary call: got %s, want %s", got, c.unary)
			}
			if got := status.Code(apierror.StreamStatus(c.err)); got != c.stream {
				t.Errorf("stream: got %s, want %s", got, c.stream)
			}
		})
	}
	if got := status.Convert(apierror.Status(refusal(fsm.CodeInvalid))).Message(); got != `trigger: f "g": w` {
		t.Errorf("refusal: got message %q", got)
	}
	bad := fmt.Errorf("trigger: %w", input.Invalid("f", "g", "w", ""))
	if got := status.Convert(apierror.Status(bad)); got.Code() != codes.InvalidArgument || got.Message() != `trigger: f "g": w` {
		t.Errorf("invalid input: got %s %q", got.Code(), got.Message())
	}
}

func TestEveryRefusalHasCodes(t *testing.T) {
	for c := fsm.CodeNone + 1; !strings.HasPrefix(c.String(), "CODE_"); c++ {
		err := &fsm.Refusal{Code: c}
		if code, http, exit := status.Code(apierror.Status(err)), apierror.HTTPStatus(err), apierror.ExitCode(err); code == codes.Unknown || http >= 500 || exit == 0 {
			t.Errorf("refusal %s: got %s, HTTP status %d and exit code %d", c, code, http, exit)
		}
	}
}

// Programs read from these details what was refused. Without them, programs would have to parse the message.
func TestStatusDetailsDescribeRefusal(t *testing.T) {
	no := &fsm.Refusal{Code: fsm.CodeInvalid, Field: "run_id", Got: "x\xff", Why: cause.Because(cause.MustBeTokenID)}
	info := func(err error) *errdetails.ErrorInfo {
		t.Helper()
		details := status.Convert(apierror.Status(fmt.Errorf("trigger: %w", err))).Details()
		if len(details) != 1 {
			t.Fatalf("%v: got details %v, want one ErrorInfo of limpet", err, details)
		}
		out, ok := details[0].(*errdetails.ErrorInfo)
		if !ok || out.GetDomain() != "limpet" {
			t.Fatalf("%v: got details %v, want one ErrorInfo of limpet", err, details)
		}
		return out
	}
	got := info(no)
	allowed, hint := no.Sentence()
	want := map[string]string{"kind": "INVALID", "field": "run_id", "got": "x?", "want": allowed, "hint": hint}
	if got.GetReason() != "MUST_BE_UUID" || !maps.Equal(got.GetMetadata(), want) {
		t.Errorf("refusal of the state machine: got %v", got)
	}
	got = info(input.Invalid("limit", "-1", strings.Repeat("é", 1000), ""))
	if m := got.GetMetadata(); got.GetReason() != "INVALID" || m["field"] != "limit" || m["got"] != "-1" || len(m["want"]) != 512 || len(m) != 4 {
		t.Errorf("refusal of a node: got %v", got)
	}
}

// Scripts rely on the exit codes, and SDKs repeat a request depending on its HTTP status.
func TestHTTPStatusAndExitCode(t *testing.T) {
	for _, c := range []struct {
		err        error
		http, exit int
	}{
		{nil, 200, 0},
		{&fsm.Refusal{Code: fsm.CodeInvalid}, 400, 2},
		{&fsm.Refusal{Code: fsm.CodeUnsupported}, 422, 2},
		{&fsm.Refusal{Code: fsm.CodeNotFound}, 404, 3},
		{&auth.Error{Kind: auth.Unauthenticated}, 401, 4},
		{&auth.Error{Kind: auth.Forbidden}, 403, 4},
		{&fsm.Refusal{Code: fsm.CodeDenied}, 403, 4},
		{&fsm.Refusal{Code: fsm.CodeConflict}, 409, 5},
		{&fsm.Refusal{Code: fsm.CodeFenced}, 409, 5},
		{status.Error(codes.AlreadyExists, ""), 409, 5},
		{&fsm.Refusal{Code: fsm.CodeStale}, 409, 6},
		{&fsm.Refusal{Code: fsm.CodeBusy}, 409, 6},
		{io.ErrUnexpectedEOF, 503, 6},
		{status.Error(codes.DeadlineExceeded, ""), 503, 6},
		{context.Canceled, 503, 1},
		{&fsm.Refusal{Code: fsm.CodeExhausted}, 429, 1},
		{&cpubudget.BusyError{}, 429, 1},
		{status.Error(codes.Internal, ""), 500, 1},
	} {
		if http, exit := apierror.HTTPStatus(c.err), apierror.ExitCode(c.err); http != c.http || exit != c.exit {
			t.Errorf("%#v: got the HTTP status %d and the exit code %d, want %d and %d", c.err, http, exit, c.http, c.exit)
		}
	}
}

// SDKs build their exceptions from these details.
func TestStatusDetailsDescribeCollisions(t *testing.T) {
	collisions := []apierror.Collision{{RefusedRunID: "a", HolderRunID: "x"}, {RefusedRunID: "b", HolderRunID: "y"}}
	for isBulk, want := range map[bool]proto.Message{
		false: &compatv1.IdempotencyCollisionError{ExistingRunExternalId: "x"},
		true: &compatv1.BulkTriggerIdempotencyCollisionError{SuccessfulWorkflowRunExternalIds: []string{"c"}, Collisions: []*compatv1.IdempotencyCollisionError{
			{ExistingRunExternalId: "x", CollidingRunExternalId: "a"}, {ExistingRunExternalId: "y", CollidingRunExternalId: "b"},
		}},
	} {
		err := fmt.Errorf("trigger: %w", &apierror.CollisionError{Workflow: "w", IsBulkCall: isBulk, Started: []string{"c"}, Collisions: collisions})
		got := status.Convert(apierror.Status(err))
		if diff := cmp.Diff([]any{want}, got.Details(), protocmp.Transform()); diff != "" || got.Code() != codes.AlreadyExists {
			t.Errorf("bulk call %t: got %s; the details differ (-want +got):\n%s", isBulk, got.Code(), diff)
		}
		if no, ok := apierror.RefusalOf(err); !ok || no.Why.Code != cause.IdempotencyKeyTaken || no.Got != "w" {
			t.Errorf("bulk call %t: got the refusal %+v, want one because the key is held", isBulk, no)
		}
	}
}
