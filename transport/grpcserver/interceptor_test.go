package grpcserver_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// scriptedAdmin is an admin service whose method ListRuns returns the result of a function.
type scriptedAdmin struct {
	limpetv1.UnimplementedAdminServer

	answer func(*limpetv1.ListRunsRequest) *limpetv1.ListRunsResponse
}

func (a *scriptedAdmin) ListRuns(_ context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.ListRunsResponse, error) {
	return a.answer(r), nil
}

// scriptedMaxMessage is the size limit of a node with a scriptedAdmin.
const scriptedMaxMessage = 1000

func startScriptedAdmin(t *testing.T, answer func(*limpetv1.ListRunsRequest) *limpetv1.ListRunsResponse) (*transporttest.Node, limpetv1.AdminClient) {
	t.Helper()
	n := transporttest.New(t, transporttest.Config{MaxMessage: scriptedMaxMessage, Services: func(_ *transporttest.Node, to grpc.ServiceRegistrar) {
		limpetv1.RegisterAdminServer(to, &scriptedAdmin{answer: answer})
	}}).Nodes[0]
	return n, limpetv1.NewAdminClient(n.Dial(t, n.Token(t, auth.RoleAdmin)))
}

func TestPanicEndsOnlyItsCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n, client := startScriptedAdmin(t, func(r *limpetv1.ListRunsRequest) *limpetv1.ListRunsResponse {
			if r.GetWorkflow() != "" {
				panic(r.GetWorkflow())
			}
			return &limpetv1.ListRunsResponse{}
		})
		for range 2 {
			_, err := client.ListRuns(t.Context(), &limpetv1.ListRunsRequest{Workflow: "private"})
			if status.Code(err) != codes.Internal || strings.Contains(err.Error(), "private") {
				t.Errorf("got %v, want Internal without the value of the panic", err)
			}
			_, err = client.ListRuns(t.Context(), &limpetv1.ListRunsRequest{})
			transporttest.WantError(t, err, transporttest.Error{})
		}
		for _, code := range []codes.Code{codes.OK, codes.Internal} {
			series := fmt.Sprintf("limpet_calls_total{code=%q,method=%q}", code, limpetv1.Admin_ListRuns_FullMethodName)
			if got := transporttest.MetricValue(t, n.Metrics, series); got != 2 {
				t.Errorf("%s is %v, want 2", series, got)
			}
		}
	})
}

// The dashboard makes its calls within the process. They have the same limits as calls over the network.
func TestLimitsOfRequestsAndAnswers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const overhead = 3 // the tag and the length of a field
		n, client := startScriptedAdmin(t, func(r *limpetv1.ListRunsRequest) *limpetv1.ListRunsResponse {
			return &limpetv1.ListRunsResponse{Next: strings.Repeat("x", max(0, int(r.GetLimit())-overhead))}
		})
		claims, err := n.Verifier.Verify(n.Token(t, auth.RoleRead))
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range []struct {
			request *limpetv1.ListRunsRequest
			want    transporttest.Error
		}{
			{&limpetv1.ListRunsRequest{Workflow: strings.Repeat("x", scriptedMaxMessage-overhead)}, transporttest.Error{}},
			{&limpetv1.ListRunsRequest{Workflow: strings.Repeat("x", scriptedMaxMessage-overhead+1)}, transporttest.Invalid("request")},
			{&limpetv1.ListRunsRequest{Limit: 4 * scriptedMaxMessage}, transporttest.Error{}},
			{&limpetv1.ListRunsRequest{Limit: 4*scriptedMaxMessage + 1}, transporttest.Invalid("answer")},
			{&limpetv1.ListRunsRequest{Limit: -1}, transporttest.Invalid("limit")},
		} {
			_, err := client.ListRuns(t.Context(), c.request)
			transporttest.WantError(t, err, c.want)
			_, err = n.Server().Call(t.Context(), claims, limpetv1.Admin_ListRuns_FullMethodName, func(into proto.Message) error {
				proto.Merge(into, c.request)
				return nil
			})
			transporttest.WantError(t, err, c.want)
		}
		for series, want := range map[string]float64{"limpet_oversized_total": 4, `limpet_refusals_total{code="INVALID"}`: 6} {
			if got := transporttest.MetricValue(t, n.Metrics, series); got != want {
				t.Errorf("%s is %v, want %v", series, got, want)
			}
		}
	})
}

func TestUnknownMethodIsNamedOnlyForCallersWithAToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n, _ := startScriptedAdmin(t, nil)
		for _, method := range []string{"/Newer/Call", "/Dispatcher/Newer", limpetv1.Admin_GetCaller_FullMethodName} {
			invoke := func(token string) error {
				return n.Dial(t, token).Invoke(t.Context(), method, &limpetv1.GetCallerRequest{}, &limpetv1.GetCallerResponse{})
			}
			transporttest.WantError(t, invoke(n.Token(t, auth.RoleAdmin)), transporttest.Error{Code: codes.Unimplemented, Names: []string{method}})
			transporttest.WantError(t, invoke(""), transporttest.Error{Code: codes.Unauthenticated})
		}
	})
}

func TestUnknownFieldIsServedWithAWarning(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, client := startScriptedAdmin(t, func(*limpetv1.ListRunsRequest) *limpetv1.ListRunsResponse { return &limpetv1.ListRunsResponse{} })
		for _, numbers := range [][]protowire.Number{{77}, {77, 78}, nil} {
			var header metadata.MD
			_, err := client.ListRuns(t.Context(), transporttest.WithUnknownFields(&limpetv1.ListRunsRequest{}, numbers...), grpc.Header(&header))
			transporttest.WantError(t, err, transporttest.Error{})
			var want []string
			for _, number := range numbers {
				want = append(want, fmt.Sprint("field ", number))
			}
			transporttest.WantWarnings(t, "the answer", header.Get(limpetv1.HeaderWarning), want...)
		}
	})
}
