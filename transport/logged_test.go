package transport_test

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// In an earlier build, log lines about refused calls contained the first 200 bytes of a malformed input.
func TestLogOmitsRefusedValues(t *testing.T) {
	for _, bad := range []error{
		input.Invalid("input", "a secret", "must be a JSON object", ""),
		apierror.NotFound("input", "a secret", "there is no such key", "ask for a secret of your own"),
		apierror.Exhausted("input", "a secret", "the key a secret has no place", ""),
	} {
		if got := apierror.ErrorForLog(fmt.Errorf("task 1: %w", bad)); strings.Contains(got, "secret") || !strings.HasPrefix(got, "input: ") {
			t.Errorf("got %q, want the field without its value", got)
		}
	}
	for _, err := range []error{errors.New("the disk is full"), status.Error(codes.Unavailable, "the disk is full")} {
		if got := apierror.ErrorForLog(err); got != "the disk is full" {
			t.Errorf("got %q for error %v, want its text", got, err)
		}
	}
}

// lockedBuffer is a log output that can be read while the logger writes to it.
type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *lockedBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Logs and metrics go to systems that many people can read. They may contain the names of workflows and workers, but no
// data of runs and events.
func TestLogsAndMetricsContainNoUserData(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const secret = "4111-1111"
		log := &lockedBuffer{}
		c := transporttest.New(t, transporttest.Config{Logger: hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: log})})
		client := c.Nodes[0].Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", EventTriggers: []string{"paid"}, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}}})
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "once", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "other:t"}}, Idempotency: &compatv1.IdempotencyConfig{Expression: "input.card", TtlMs: 60_000},
		})
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "broken", EventTriggers: []string{"counted"}, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}},
			DefaultFilters: []*compatv1.DefaultFilter{{Expression: "input[input.card] == 1", Scope: "s"}},
		})
		worker := client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "one", Actions: []string{"w:t"}})
		stream := client.Listen(t, worker)
		object, ctx := fmt.Sprintf(`{"card":%q}`, secret), transporttest.Context(t)
		run := func() *compat.AssignedAction {
			client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", Input: object, AdditionalMetadata: new(object)})
			a := stream.Next(t)
			stream.Started(t, a)
			return a
		}
		for name, does := range map[string]func() error{
			"an input, metadata and an output": func() error { stream.Completed(t, run(), object); return nil },
			"an error":                         func() error { stream.Failed(t, run(), secret); return nil },
			"a late report": func() error {
				a := run()
				stream.Failed(t, a, secret)
				stream.Completed(t, a, object)
				return nil
			},
			"a log line and a chunk": func() error {
				a := run()
				_, err := client.Events.PutLog(ctx, &compat.PutLogRequest{TaskRunExternalId: a.GetTaskRunExternalId(), Message: secret, Metadata: object})
				_, bad := client.Events.PutStreamEvent(ctx, &compat.PutStreamEventRequest{TaskRunExternalId: a.GetTaskRunExternalId(), Message: []byte(secret)})
				return errors.Join(err, bad)
			},
			"an event": func() error {
				_, err := client.Events.Push(ctx, &compat.PushEventRequest{Key: "paid", Payload: object, AdditionalMetadata: new(object)})
				stream.Completed(t, stream.Next(t), object) //nolint:contextcheck // Completed creates its own context
				return err
			},
			"an idempotency key that is taken": func() error {
				client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "once", Input: object}) //nolint:contextcheck // Trigger creates its own context
				if _, err := client.Workflows.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{Name: "once", Input: object}); err == nil {
					return errors.New("the second run with the same key was accepted")
				}
				return nil
			},
			"an event that an expression cannot read": func() error {
				_, err := client.Events.Push(ctx, &compat.PushEventRequest{Key: "counted", Payload: object, Scope: new("s")})
				return err
			},
			"input that is refused": func() error {
				_, err := client.Workflows.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{Name: "w", Input: secret})
				_, other := client.Workflows.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{Name: secret, Input: object})
				_, event := client.Events.Push(ctx, &compat.PushEventRequest{Key: "paid", Payload: secret})
				if err == nil || other == nil || event == nil {
					return errors.New("invalid input was accepted")
				}
				return nil
			},
		} {
			if err := does(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		page := httptest.NewRecorder()
		c.Nodes[0].Metrics.Handler().ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", http.NoBody))
		for where, text := range map[string]string{"the log": log.String(), "the metrics": page.Body.String()} {
			if len(text) == 0 {
				t.Errorf("%s is empty", where)
			}
			for line := range strings.Lines(text) {
				if strings.Contains(line, secret) {
					t.Errorf("%s contains data of a run or an event: %s", where, line)
				}
			}
		}
	})
}
