package sim

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file sends the requests for the steps of methodsteps.go. A worker without gRPC calls the same code at a node.

var (
	// ErrStaleAttempt means that a node has answered that the attempt is over.
	ErrStaleAttempt = errors.New("the attempt is over")
	// ErrNoSteps means that the cluster has refused steps, because some nodes have an older build.
	ErrNoSteps = errors.New("the cluster has no steps yet")
)

const stepRequestTimeout = 2 * time.Second

// loadSteps checks that the attempt is current. Unless onlyChecks is true, it also reads the stored steps. They fit into one page.
func (t *stepTaker) loadSteps(onlyChecks bool) error {
	r := &limpetv1.LoadStepsRequest{TaskRunId: t.key.task, Attempt: t.key.number, Proof: t.assignment.GetJobRunId(), OnlyCheck: onlyChecks}
	var answer *limpetv1.LoadStepsResponse
	err := t.repeatUntilAnswered(func() (isStale bool, err error) {
		answer, err = sendAttemptRequest(t.workerProcess, r, limpetv1.MemberClient.LoadSteps, (*class.Service).LoadSteps)
		return answer.GetIsStale(), err
	})
	if err != nil || onlyChecks {
		return err
	}
	t.stored, t.allowsInnerSteps = map[methodStepID]*limpetv1.MethodStep{}, answer.GetStoresErrors()
	for _, x := range answer.GetSteps() {
		t.stored[methodStepID{x.GetName(), x.GetCount()}] = x
	}
	return nil
}

// putStep stores the start or the outcome of a step. It returns the earlier outcome if there is one.
func (t *stepTaker) putStep(x *limpetv1.MethodStep) (earlier *limpetv1.MethodStep, err error) {
	err = t.repeatUntilAnswered(func() (bool, error) {
		answer, err := t.requestPut(x)
		earlier = answer.GetEarlier()
		return answer.GetIsStale(), err
	})
	return earlier, err
}

// requestPut sends one request with a copy of x, which the node may change.
func (t *stepTaker) requestPut(x *limpetv1.MethodStep) (*limpetv1.PutStepResponse, error) {
	r := &limpetv1.PutStepRequest{TaskRunId: t.key.task, Attempt: t.key.number, Proof: t.assignment.GetJobRunId(), Step: proto.CloneOf(x)}
	return sendAttemptRequest(t.workerProcess, r, limpetv1.MemberClient.PutStep, (*class.Service).PutStep)
}

// repeatUntilAnswered calls send until a node answers, or the attempt is cancelled. It sends the first request in any case.
func (t *stepTaker) repeatUntilAnswered(send func() (isStale bool, err error)) error {
	w := t.world
	for t.waitThawed() {
		sent, hasSteps := time.Now(), w.observer.latest().view.Has(feature.MethodSteps)
		isStale, err := send()
		switch code := status.Code(err); {
		case isStale:
			return ErrStaleAttempt
		case err == nil:
			t.checkedAt = sent
			return nil
		case code == codes.FailedPrecondition && !hasSteps:
			return ErrNoSteps
		case code == codes.FailedPrecondition, code == codes.InvalidArgument, code == codes.PermissionDenied, code == codes.Unimplemented:
			w.fail("a step of attempt %d of task run %s was refused: %v", t.key.number, t.key.task, err)
			return err
		}
		if err := sleep(t.ctx, w.drawDurationBetween(50*time.Millisecond, 400*time.Millisecond)); err != nil {
			return err
		}
	}
	return context.Canceled
}

// sendAttemptRequest sends one request: with overGRPC if the worker has an SDK, and otherwise with atNode. Errors have gRPC codes.
func sendAttemptRequest[Request, Answer any](
	t *workerProcess, r Request,
	overGRPC func(limpetv1.MemberClient, context.Context, Request, ...grpc.CallOption) (*Answer, error),
	atNode func(*class.Service, context.Context, Request) (*Answer, error),
) (answer *Answer, err error) {
	w := t.world
	ctx, cancel := context.WithTimeout(t.ctx, stepRequestTimeout)
	defer cancel()
	if t.sdk != nil {
		return overGRPC(limpetv1.NewMemberClient(t.sdk.channel()), ctx, r)
	}
	err = w.call(ctx, t.host, w.anyNode(), func(ctx context.Context, p *nodeProcess) (err error) {
		answer, err = atNode(w.classServiceAt(p), withTenant(ctx, t.tenant), r)
		return apierror.Status(err)
	})
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// classServiceAt returns the code with which a node serves the libraries of classes. Its methods need a context from withTenant.
func (w *world) classServiceAt(p *nodeProcess) *class.Service {
	cluster := &call.Cluster{Backend: sdkBackend{p.node, w.observer}, Logger: hclog.NewNullLogger()}
	return &class.Service{Cluster: cluster, Reporter: &call.Reporter{Cluster: cluster, Attempts: auth.NewAttemptProver(p.node.View, nil), Metrics: w.metrics, MaxMessage: sdkMaxMessage}}
}

func withTenant(ctx context.Context, id string) context.Context {
	return auth.WithClaims(ctx, &auth.Claims{Tenant: state.TenantID(id)})
}
