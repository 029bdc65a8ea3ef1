// Command caller makes calls of the Go SDK for the driver. Caller in tests/hatchet/driver/testbed.py describes the
// protocol, and tests/hatchet/python/caller.py the operations.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hatchet-dev/hatchet/pkg/client"
	"github.com/hatchet-dev/hatchet/pkg/client/rest"
	"github.com/hatchet-dev/hatchet/pkg/client/types"
	hatchet "github.com/hatchet-dev/hatchet/sdks/go"
	"github.com/hatchet-dev/hatchet/sdks/go/features"

	"github.com/limpet-dev/limpet/tests/hatchet/conformance/go/declare"
)

// args has the arguments of all operations. Each operation gets only its own.
type args struct {
	Workflow, Run, Key, Scope, Expression, Event, Name, ID, Header, Secret string
	Input, Payload, Metadata                                               map[string]any
	Limit, Expected                                                        int
	AtMs                                                                   int64 `json:"at_ms"`
}

type request struct {
	ID   int
	Op   string
	Args args
}

type caller struct {
	*declare.Set
	refs sync.Map // the *hatchet.WorkflowRunRef of each run that this process has started
}

func main() {
	set, err := declare.All()
	if err != nil {
		log.Fatal(err)
	}
	descriptor, err := strconv.Atoi(os.Getenv("ANSWERS_FD"))
	if err != nil {
		log.Fatal(err)
	}
	c, requests, answers := &caller{Set: set}, json.NewDecoder(os.Stdin), os.NewFile(uintptr(descriptor), "answers")
	for requests.More() {
		var r request
		if err := requests.Decode(&r); err != nil {
			log.Fatal(err)
		}
		go func() {
			value, err := c.call(context.Background(), r.Op, r.Args)
			answer := map[string]any{"id": r.ID, "value": value}
			if err != nil {
				answer = map[string]any{"id": r.ID, "error": err.Error()}
			}
			if err := json.NewEncoder(answers).Encode(answer); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

func (c *caller) call(ctx context.Context, op string, a args) (any, error) {
	switch op {
	case "ping":
		return nil, nil
	case "trigger":
		return c.trigger(ctx, a)
	case "result":
		return c.result(ctx, a.Run)
	case "get_metadata":
		details, err := c.Client.Runs().Get(ctx, a.Run)
		if err != nil {
			return nil, err
		}
		return details.Run.AdditionalMetadata, nil
	case "put_rate_limit":
		return nil, c.Client.RateLimits().Upsert(features.CreateRatelimitOpts{Key: a.Key, Limit: a.Limit, Duration: types.Second})
	case "create_filter":
		id, err := c.Client.Workflows().GetId(ctx, a.Workflow)
		if err != nil {
			return nil, err
		}
		return c.Client.Filters().Create(ctx, rest.V1CreateFilterRequest{WorkflowId: id, Scope: a.Scope, Expression: a.Expression, Payload: &a.Payload})
	case "list_filters":
		list, err := c.Client.Filters().List(ctx, &rest.V1FilterListParams{Scopes: &[]string{a.Scope}})
		if err != nil {
			return nil, err
		}
		return column(list.Rows, func(f rest.V1Filter) any { return f.Payload }), nil
	case "push": // the SDK doesn't return the id of the event, so a label takes its place
		turn := rand.Text()
		label := client.WithEventMetadata(map[string]string{"turn": turn})
		return "turn:" + turn, c.Client.Events().Push(ctx, a.Key, a.Payload, client.WithFilterScope(&a.Scope), label)
	case "list_event_runs":
		return c.listEventRuns(ctx, a.Event, a.Expected)
	case "create_cron":
		return c.Client.Crons().Create(ctx, a.Workflow, features.CreateCronTrigger{Name: a.Name, Expression: a.Expression, AdditionalMetadata: a.Metadata})
	case "list_crons":
		list, err := c.Client.Crons().List(ctx, rest.CronWorkflowListParams{CronName: &a.Name})
		if err != nil {
			return nil, err
		}
		return column(list.Rows, func(cron rest.CronWorkflows) any { return cron.Metadata.Id }), nil
	case "delete_cron":
		return nil, c.Client.Crons().Delete(ctx, a.ID)
	case "schedule":
		return c.Client.Schedules().Create(ctx, a.Workflow, features.CreateScheduledRunTrigger{TriggerAt: time.UnixMilli(a.AtMs), AdditionalMetadata: a.Metadata})
	case "has_webhook":
		_, err := c.Client.Webhooks().Get(ctx, a.Name)
		return err == nil, nil
	case "create_webhook":
		auth := features.HMACAuth{SigningSecret: a.Secret, SignatureHeaderName: a.Header, Algorithm: rest.SHA256, Encoding: rest.HEX}
		return c.Client.Webhooks().Create(ctx, features.CreateWebhookOpts{Name: a.Name, SourceName: rest.GITHUB, EventKeyExpression: a.Expression, Auth: auth})
	}
	return nil, fmt.Errorf("unknown operation %q", op)
}

// column returns a field of each row. rows may be nil.
func column[T any](rows *[]T, field func(T) any) []any {
	out := []any{}
	if rows != nil {
		for _, row := range *rows {
			out = append(out, field(row))
		}
	}
	return out
}

func (c *caller) trigger(ctx context.Context, a args) (string, error) {
	if a.Input == nil {
		a.Input = map[string]any{}
	}
	ref, err := c.Workflows[a.Workflow].RunNoWait(ctx, a.Input)
	if err != nil {
		return "", err
	}
	c.refs.Store(ref.RunId, ref)
	return ref.RunId, nil
}

func (c *caller) result(ctx context.Context, run string) (any, error) {
	ref, found := c.refs.Load(run)
	if !found {
		return c.pollResult(ctx, run)
	}
	result, err := ref.(*hatchet.WorkflowRunRef).Result()
	if err != nil {
		return nil, err
	}
	outputs := map[string]any{}
	for task := range result.Raw().(map[string]any) {
		var output map[string]any
		if err := result.TaskOutput(task).Into(&output); err != nil {
			return nil, err
		}
		outputs[task] = output
	}
	return outputs, nil
}

// pollResult waits for a run that another client has started, and returns its outputs by the id of the task. It
// continues after errors, because the node may be down.
func (c *caller) pollResult(ctx context.Context, run string) (any, error) {
	for ; ; time.Sleep(200 * time.Millisecond) {
		details, err := c.Client.Runs().Get(ctx, run)
		if err != nil || details.Run.Status == rest.V1TaskStatusQUEUED || details.Run.Status == rest.V1TaskStatusRUNNING {
			continue
		}
		if details.Run.Status != rest.V1TaskStatusCOMPLETED {
			return nil, fmt.Errorf("the run is %s", details.Run.Status)
		}
		outputs := map[string]any{}
		for _, task := range details.Tasks {
			outputs[task.TaskExternalId.String()] = task.Output
		}
		return outputs, nil
	}
}

// listEventRuns searches the runs of an event by their label. It fails if there are fewer than expected, because the
// list may come from a node that has not applied the event yet.
func (c *caller) listEventRuns(ctx context.Context, event string, expected int) (any, error) {
	if !strings.HasPrefix(event, "turn:") {
		event = "hatchet__event_id:" + event
	}
	list, err := c.Client.Runs().List(ctx, rest.V1WorkflowRunListParams{Since: time.Now().Add(-time.Hour), AdditionalMetadata: &[]string{event}})
	if err != nil {
		return nil, err
	}
	if len(list.Rows) < expected {
		return nil, fmt.Errorf("%d runs have the label %s, want %d", len(list.Rows), event, expected)
	}
	return column(&list.Rows, func(run rest.V1TaskSummary) any { return run.WorkflowRunExternalId }), nil
}
