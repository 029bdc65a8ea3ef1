package transport

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/logs"
)

// A request can contain something that has no effect, such as a misspelled key or a field of a newer SDK. If earlier
// releases accepted such a request, a refusal would stop programs that work today. So the node serves the request, and
// warns: in the answer for the author of the program, and in its log, because the published SDKs show no headers.

// Some SDKs accept only 8 KB of headers, so one call of [Warn] sends up to maxWarnings texts of maxWarningSize bytes.
const (
	maxWarnings    = 4
	maxWarningSize = 400
)

// httpHeaderKey is the context key of the headers of an HTTP answer.
type httpHeaderKey struct{}

// WithHTTPWarnings returns a context in which [Warn] adds its texts to the headers of an HTTP answer.
func WithHTTPWarnings(ctx context.Context, answer http.Header) context.Context {
	return context.WithValue(ctx, httpHeaderKey{}, answer)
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
		if answer, ok := ctx.Value(httpHeaderKey{}).(http.Header); ok {
			answer.Add(limpetv1.HeaderWarning, text)
			continue
		}
		// This fails for calls within the process, and for streams that have sent their headers. The log has the text.
		_ = grpc.SetHeader(ctx, metadata.Pairs(limpetv1.HeaderWarning, text))
	}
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
