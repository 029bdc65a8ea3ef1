// Package request reads the parts of a request that are the same in all services: its id, its caller and its metadata.
// It also warns about parts of a request that have no effect.
package request

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
)

// requestKey is the context key under which [WithID] stores the requestIDGenerator of a call.
type requestKey struct{}

// requestIDGenerator creates the request ids for the commands of one call. If the client repeats the call, at this node or at
// another, the commands get the same ids again.
type requestIDGenerator struct {
	prefix string
	next   atomic.Int64
}

// WithID stores the request id of the client's call in the context, unless it is empty. The ids of the commands
// also depend on the tenant and the method, so that a call can't get the result of another tenant's call or of another
// method.
func WithID(ctx context.Context, method string, claims *auth.Claims, id string) context.Context {
	if id == "" {
		return ctx
	}
	return context.WithValue(ctx, requestKey{}, &requestIDGenerator{prefix: string(claims.Tenant) + "\x00" + method + "\x00" + id})
}

// WithTriggerIDs is like [WithID] for a call that starts runs. ids has the value of limpet.request_id for each run, or an
// empty string. They replace the header, because an agent gives a new header to each call that an SDK repeats.
func WithTriggerIDs(ctx context.Context, ids ...string) context.Context {
	claims, ok := auth.FromContext(ctx)
	if !ok || !slices.ContainsFunc(ids, func(id string) bool { return id != "" }) {
		return ctx
	}
	return WithID(ctx, limpetv1.MetadataRequestID, claims, fmt.Sprintf("%q", ids))
}

// WithPart returns a context for one part of a call that is split into several commands. The request ids of
// these commands also depend on the content of the part, because a repeated call may be split differently.
func WithPart(ctx context.Context, part []string) context.Context {
	ids, ok := ctx.Value(requestKey{}).(*requestIDGenerator)
	if !ok {
		return ctx
	}
	return context.WithValue(ctx, requestKey{}, &requestIDGenerator{prefix: ids.prefix + "\x00" + strings.Join(part, " ")})
}

// SetID sets the request id of a command, if the client has sent a request id with its call. The command's id is
// derived from the client's id, and from the workflow, input, sticky key and named worker of each of the given runs. So a
// client that uses one id for different runs starts all of them.
func SetID(ctx context.Context, cmd *limpetv1.Command, runs ...*limpetv1.RunSpec) {
	ids, ok := ctx.Value(requestKey{}).(*requestIDGenerator)
	if !ok {
		return
	}
	const size = 16
	var buffer [320]byte // usual ids fit, and need no allocation
	text := append(append(buffer[:0], ids.prefix...), 0)
	for _, r := range runs {
		asked, _ := keymeta.Read("", r.GetMetadata()) // callers have checked the metadata
		for _, part := range [...]string{r.GetWorkflow(), asked.Space, asked.Key, asked.Worker} {
			text = append(append(text, part...), 0)
		}
		digest := sha256.Sum256(r.GetInput())
		text = append(text, digest[:]...)
	}
	sum := sha256.Sum256(strconv.AppendInt(text, ids.next.Add(1), 10))
	cmd.RequestId, cmd.Remember = sum[:size], true
}

// Caller returns the token and the incarnation of the client that has made a gRPC call. The incarnation identifies the
// process: it has a new one after each start.
func Caller(ctx context.Context) state.Caller {
	return CallerWithIncarnation(ctx, Header(ctx, limpetv1.HeaderIncarnation))
}

// CallerWithIncarnation is like [Caller], for a call that has sent its incarnation in another way than in the gRPC header.
func CallerWithIncarnation(ctx context.Context, incarnation string) state.Caller {
	c := state.Caller{Incarnation: incarnation}
	if claims, ok := auth.FromContext(ctx); ok {
		c.Token = claims.TokenID
	}
	return c
}

// CallerForWorker is like [Caller], for a call about the worker w or one of its task runs. The Go client of release 0.0.1
// sends its incarnation only when it registers, listens, sends heartbeats or leaves. If another call has no
// incarnation, but has the token that registered the worker, CallerForWorker fills in the worker's incarnation.
func CallerForWorker(ctx context.Context, w *state.Worker) state.Caller {
	c := Caller(ctx)
	// If a worker registered without an incarnation, release 0.0.1 stored the worker's ID in its place. Don't use that value.
	if c.Incarnation == "" && w.Incarnation != string(w.ID) && c.Token != "" && (c.Token == w.Token || w.Token == "") {
		c.Incarnation = w.Incarnation
	}
	return c
}

// CleanReason prepares the reason that a caller gave for an action for the audit log. The result is valid UTF-8 of limited
// length.
func CleanReason(text string) string { return input.Cut(input.Clean(text), input.MaxText) }

// Header returns the value of a header of a gRPC call, or "" if the call doesn't have it.
func Header(ctx context.Context, name string) string {
	if call, ok := ctx.Value(streamedCallKey{}).(*limpetv1.StreamedCall); ok {
		return streamedHeader(call, name)
	}
	if v := metadata.ValueFromIncomingContext(ctx, name); len(v) > 0 {
		return v[0]
	}
	return ""
}
