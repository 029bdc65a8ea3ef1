package grpcserver

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/transport/auth"
)

// essentialCalls lists unary calls that a busy node must not refuse. Published SDKs don't repeat them, so a refusal would
// stop a worker or lose a result. Like the messages of streams, these calls wait for their permits until the caller
// leaves.
var essentialCalls = map[string]bool{ //nolint:gochecknoglobals // a table that is never changed
	"/Dispatcher/Register":             true,
	"/Dispatcher/SendStepActionEvent":  true,
	"/Dispatcher/SendBatchActionEvent": true,
	"/WorkflowService/PutWorkflow":     true,
	"/v1.AdminService/PutWorkflow":     true,

	"/limpet.v1.Member/PutClassWorkflow": true,
	"/limpet.v1.Member/CommitCall":       true,
	"/limpet.v1.Member/LoadState":        true,
	"/limpet.v1.Member/LoadItems":        true,
	"/limpet.v1.Member/LoadChildKeys":    true,
	"/limpet.v1.Member/LoadSteps":        true,
	"/limpet.v1.Member/PutStep":          true,
}

// BudgetCaller returns the tenant and the token to which the budget charges the processor time of a call.
func BudgetCaller(c *auth.Claims) cpubudget.Caller {
	return cpubudget.Caller{Tenant: string(c.Tenant), Token: c.TokenID}
}

// withBudget adds a gRPC call to the budget for processor time, and returns the new context. If the call is expensive,
// withBudget waits for its permit. A patient call is never refused. The caller must call end after the call, also after an
// error.
func (i *interceptor) withBudget(ctx context.Context, cost auth.Cost, patient bool) (within context.Context, end func(), err error) {
	claims, ok := auth.FromContext(ctx)
	switch {
	case cost == auth.Cheap || !ok:
		return ctx, func() {}, nil
	case patient:
		ctx, end = i.budget.BeginPatient(ctx, BudgetCaller(claims))
	default:
		ctx, end = i.budget.Begin(ctx, BudgetCaller(claims))
	}
	if cost == auth.Expensive {
		err = cpubudget.Acquire(ctx)
	}
	return ctx, end, err
}

// HandleMessage calls handle for a message that a client has sent in a stream. ctx must be the context of the stream. If
// the cost class of the message requires a permit, HandleMessage first waits for it, and returns an error if the stream ends
// meanwhile. Checks that can reject the message cheaply belong before this call.
//
// handle gets a context with a permit of its own, so that several messages can be handled at once. handle must not send a
// response, because a client that doesn't read would then keep the permit.
func HandleMessage(ctx context.Context, m proto.Message, handle func(context.Context) error) error {
	ctx, end := cpubudget.Fork(ctx)
	defer end()
	var err error
	switch auth.CostOfMessage(messageKind(m.ProtoReflect())) {
	case auth.Cheap:
	case auth.Sized:
		err = cpubudget.YieldIfLarge(ctx, proto.Size(m))
	case auth.Expensive:
		err = cpubudget.Yield(ctx)
	}
	if err != nil {
		return err
	}
	return handle(ctx)
}

// messageKind returns the name under which the policy lists a message of a stream.
func messageKind(m protoreflect.Message) string {
	if choice := choiceOf(m.Descriptor()); choice != nil {
		if f := m.WhichOneof(choice); f != nil {
			return string(f.FullName())
		}
	}
	return string(m.Descriptor().FullName())
}

// MessageKinds returns the names under which the policy lists the messages of a type.
func MessageKinds(m protoreflect.MessageDescriptor) []string {
	choice := choiceOf(m)
	if choice == nil {
		return []string{string(m.FullName())}
	}
	kinds := make([]string, choice.Fields().Len())
	for i := range kinds {
		kinds[i] = string(choice.Fields().Get(i).FullName())
	}
	return kinds
}

// choiceOf returns the first oneof of a message, or nil. An optional field is not a choice.
func choiceOf(m protoreflect.MessageDescriptor) protoreflect.OneofDescriptor {
	if all := m.Oneofs(); all.Len() > 0 && !all.Get(0).IsSynthetic() {
		return all.Get(0)
	}
	return nil
}

// acceptsLargeMessages reports whether clients can send messages of more than maxStreamRequestSize bytes in the stream of a
// method. This is so if some of the messages are not cheap.
func acceptsLargeMessages(service, method string) bool {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + method))
	m, ok := d.(protoreflect.MethodDescriptor)
	return ok && m.IsStreamingClient() && slices.ContainsFunc(MessageKinds(m.Input()), func(kind string) bool { return auth.CostOfMessage(kind) != auth.Cheap })
}
