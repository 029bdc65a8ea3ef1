package rest_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// failingNode is a node that accepts only a limited number of commands, and answers the others with err.
type failingNode struct {
	*transporttest.Node
	remainingCommands int
	err               error
}

// ProposeWithin implements [clusterapi.Backend].
func (r *failingNode) ProposeWithin(ctx context.Context, hold time.Duration, cmd fsm.Command) (fsm.Result, error) {
	if r.remainingCommands == 0 {
		return fsm.Result{}, r.err
	}
	r.remainingCommands--
	return r.Node.ProposeWithin(ctx, hold, cmd)
}

// failAfter makes the node fail with err after the given number of commands.
func (b *testCluster) failAfter(accepts int, err error) {
	b.handler = rest.New(rest.Config{
		Backend: &failingNode{b.node, accepts, err}, Verifier: b.node.Verifier, Metrics: b.node.Metrics, Version: "v1.2.3",
	})
}

// In an earlier build, the error text asked clients to retry after ten seconds, but the Retry-After header said one
// second. Clients obey the header.
func TestRetryAfterHeaderMatchesText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		for _, c := range []struct {
			err    error
			status int
			header string
			delay  string // in the text
		}{
			{fmt.Errorf("propose: %w", &clusterapi.SaturatedError{After: 10 * time.Second}), 429, "10", "10s"},
			{&clusterapi.SaturatedError{After: 2500 * time.Millisecond}, 429, "3", "2.5s"},
			{&clusterapi.SaturatedError{}, 429, "1", ""},
			{clusterapi.ErrOverloaded, 429, "1", ""},
			{context.DeadlineExceeded, 503, "1", ""},
		} {
			b.failAfter(0, c.err)
			w := b.do(http.MethodPost, b.tenantPath("workflow-runs/trigger"), `{"workflowName":"w"}`)
			outcome := map[int]string{429: apierror.NothingChanged, 503: apierror.ErrUnknownOutcome.Error()}[c.status]
			wantError(t, w, withStatus(c.status).naming(c.delay, outcome))
			if got := w.Header().Get("Retry-After"); got != c.header {
				t.Errorf("%v: Retry-After is %q, want %q", c.err, got, c.header)
			}
		}
	})
}

// In an earlier build, if the second batch of a replay was refused, the answer said that nothing had changed. A caller
// that repeated the request would have restarted the task runs of the first batch again.
func TestErrorReportsProcessedBatches(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		var run sdkRun
		b.post("workflow-runs/trigger", `{"workflowName":"w"}`, &run)
		const batch = 1000
		ids := strings.Repeat(fmt.Sprintf("%q,", run.Run.Metadata.ID), batch) + `"` + uuid.NewString() + `"`
		for _, c := range []struct {
			what   string
			err    error
			status int
			todo   string
		}{
			{"replay", &clusterapi.SaturatedError{After: 4 * time.Second}, 429, "send only the IDs that were not processed"},
			{"replay", context.DeadlineExceeded, 503, "send only the IDs that were not processed"},
			{"cancel", clusterapi.ErrOverloaded, 429, "send the same request"},
		} {
			b.failAfter(1, c.err)
			w := b.do(http.MethodPost, b.tenantPath("tasks/"+c.what), `{"externalIds":[`+ids+`]}`)
			wantError(t, w, withStatus(c.status).naming("1000", "1001", c.todo))
			if strings.Contains(w.Body.String(), apierror.NothingChanged) {
				t.Errorf("%s: the answer says that nothing was changed: %s", c.what, w.Body)
			}
		}
	})
}
