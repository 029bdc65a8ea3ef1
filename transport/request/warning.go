package request

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/logs"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// A request can contain something that has no effect, such as a misspelled key or a field of a newer SDK. If earlier
// releases accepted such a request, a refusal would stop programs that work today. So the node serves the request, and
// warns: in the answer for the author of the program, and in its log, because the published SDKs show no headers.

// Some SDKs accept only 8 KB of headers. So one call of [Warn] adds up to maxWarnings texts of maxWarningSize bytes, and
// an answer contains up to maxWarningsPerAnswer texts, however many messages its stream has received.
const (
	maxWarnings          = 4
	maxWarningsPerAnswer = 8
	maxWarningSize       = 400
)

// warningContext is the context of a gRPC call or an HTTP request. It remembers the warnings in the headers of the answer.
type warningContext struct {
	context.Context             //nolint:containedctx // the parent; context.WithValue would need a second allocation for each call
	httpHeader      http.Header // nil for gRPC

	mu    sync.Mutex
	texts []string
}

type warningKey struct{}

// Value implements [context.Context].
func (w *warningContext) Value(key any) any {
	if key == (warningKey{}) {
		return w
	}
	return w.Context.Value(key)
}

// add adds a warning to the headers of the answer, unless they already contain it or are full.
func (w *warningContext) add(ctx context.Context, text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.texts) == maxWarningsPerAnswer || slices.Contains(w.texts, text) {
		return
	}
	if len(w.texts) == maxWarningsPerAnswer-1 {
		text = "further warnings are only in the log of the node"
	}
	w.texts = append(w.texts, text)
	if w.httpHeader != nil {
		w.httpHeader.Add(limpetv1.HeaderWarning, text)
		return
	}
	// This fails for calls within the process, and for streams that have sent their headers. The log has the text.
	_ = grpc.SetHeader(ctx, metadata.Pairs(limpetv1.HeaderWarning, text))
}

// WithGRPCWarnings returns a context in which [Warn] adds its texts to the headers of a gRPC answer. A call that an HTTP
// request makes within the process keeps the headers of that request.
func WithGRPCWarnings(ctx context.Context) context.Context {
	if ctx.Value(warningKey{}) != nil {
		return ctx
	}
	return &warningContext{Context: ctx}
}

// WithHTTPWarnings returns a context in which [Warn] adds its texts to the headers of an HTTP answer.
func WithHTTPWarnings(ctx context.Context, answer http.Header) context.Context {
	return &warningContext{Context: ctx, httpHeader: answer}
}

// Warn reports parts of a request that have no effect. It writes each text to log, which can be nil, and to the header
// [limpetv1.HeaderWarning] of the answer. The texts must not contain payloads.
func Warn(ctx context.Context, log hclog.Logger, texts ...string) {
	if len(texts) > maxWarnings {
		texts = append(texts[:maxWarnings-1:maxWarnings-1], strconv.Itoa(len(texts)-maxWarnings+1)+" more parts of the request have no effect")
	}
	for _, text := range texts {
		text = input.Cut(printableASCII(input.Cut(text, maxWarningSize)), maxWarningSize)
		if log != nil {
			log.Warn(logs.IgnoredInRequest, "warning", text)
		}
		if answer, ok := ctx.Value(warningKey{}).(*warningContext); ok {
			answer.add(ctx, text)
		}
	}
}

// Warnings returns the texts that [Warn] has added to the answer of a call.
func Warnings(ctx context.Context) []string {
	answer, ok := ctx.Value(warningKey{}).(*warningContext)
	if !ok {
		return nil
	}
	answer.mu.Lock()
	defer answer.mu.Unlock()
	return slices.Clone(answer.texts)
}

// printableASCII escapes the characters that a header can't contain.
func printableASCII(text string) string {
	var out strings.Builder
	for _, c := range text {
		if c >= ' ' && c <= '~' {
			out.WriteRune(c)
		} else {
			out.WriteString(strings.Trim(strconv.QuoteRuneToASCII(c), "'"))
		}
	}
	return out.String()
}

// Suggestion returns the end of a warning about an unknown name: the most similar of the known names, or all of them.
func Suggestion(name string, known []string) string {
	if near := input.Closest(input.Cut(name, input.MaxName), known); near != "" {
		return "; did you mean " + near + "?"
	}
	if len(known) == 0 {
		return ""
	}
	return "; the known names are " + strings.Join(known, ", ")
}
