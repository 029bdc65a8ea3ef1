// Command durable executes the durable tasks of durable/driver.py, which describes the settings, steps and records.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/hatchet-dev/hatchet/pkg/client/types"
	hatchet "github.com/hatchet-dev/hatchet/sdks/go"

	"github.com/limpet-dev/limpet/examples/go/nodes"
)

type settings struct {
	Name, Records string
	Workflows     []struct {
		Name                  string
		Hard                  bool
		Retries, Timeout, TTL int
	}
}

type program struct {
	Tag   string `json:"tag"`
	Steps []step `json:"steps"`
}

type step struct {
	Kind    string `json:"kind"`
	Key     string `json:"key"`
	Seconds int    `json:"seconds"`
}

type result struct {
	Value string `json:"value"`
}

// interpreter takes the steps of programs, and records their results.
type interpreter struct {
	records *os.File
	child   *hatchet.StandaloneTask
}

func main() {
	if err := work(); err != nil {
		log.Fatal(err)
	}
}

func work() error {
	var s settings
	if err := errors.Join(json.Unmarshal([]byte(os.Getenv("DURABLE_SETTINGS")), &s), nodes.Use()); err != nil {
		return fmt.Errorf("read the settings: %w", err)
	}
	records, err := os.OpenFile(s.Records, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	client, err := hatchet.NewClient()
	if err != nil {
		return fmt.Errorf("make a client from HATCHET_CLIENT_*: %w", err)
	}
	x := &interpreter{records: records}
	x.child = client.NewStandaloneTask(s.Name+"-child", func(ctx hatchet.Context, in program) (result, error) {
		return result{ctx.WorkflowRunId()}, x.record(ctx, in.Tag, -1, ctx.WorkflowRunId())
	}, hatchet.WithRetries(3), hatchet.WithExecutionTimeout(10*time.Second))
	workflows := []hatchet.WorkflowBase{x.child}
	for _, w := range s.Workflows {
		options := []hatchet.StandaloneTaskOption{
			hatchet.WithRetries(w.Retries), hatchet.WithExecutionTimeout(time.Duration(w.Timeout) * time.Second),
			hatchet.WithEvictionPolicy(&hatchet.EvictionPolicy{TTL: time.Duration(w.TTL) * time.Second}),
		}
		if w.Hard {
			options = append(options, hatchet.WithWorkflowStickyStrategy(types.StickyStrategy_HARD))
		}
		workflows = append(workflows, client.NewStandaloneDurableTask(w.Name, x.run, options...))
	}
	worker, err := client.NewWorker(s.Name, hatchet.WithWorkflows(workflows...))
	if err != nil {
		return fmt.Errorf("make worker %q: %w", s.Name, err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return worker.StartBlocking(ctx)
}

func (x *interpreter) record(ctx hatchet.Context, tag string, number int, value string) error {
	return json.NewEncoder(x.records).Encode(map[string]any{
		"tag": tag, "step": number, "value": value, "time": float64(time.Now().UnixMicro()) / 1e6, "pid": os.Getpid(),
		"retries": ctx.RetryCount(), "resumed": ctx.AdditionalMetadata()["limpet.resumed"],
	})
}

func (x *interpreter) run(ctx hatchet.DurableContext, in program) (result, error) {
	err := x.record(ctx, in.Tag, 0, "")
	for i := 0; err == nil && i < len(in.Steps); i++ {
		var r result
		if err = x.take(ctx, in.Tag, in.Steps[i], &r); err == nil {
			err = x.record(ctx, in.Tag, i+1, r.Value)
		}
	}
	return result{}, err
}

func (x *interpreter) take(ctx hatchet.DurableContext, tag string, s step, out *result) error {
	switch s.Kind {
	case "sleep":
		_, err := ctx.SleepFor(time.Duration(s.Seconds) * time.Second)
		return err
	case "event":
		event, err := ctx.WaitForEvent(s.Key, "")
		if err != nil {
			return err
		}
		return event.Unmarshal(out)
	case "memo":
		now, err := ctx.Now()
		out.Value = now.UTC().Format(time.RFC3339Nano)
		return err
	case "child":
		output, err := x.child.Run(ctx, program{Tag: tag})
		if err != nil {
			return err
		}
		return output.Into(out)
	default:
		return x.runChildren(ctx, tag, out)
	}
}

func (x *interpreter) runChildren(ctx hatchet.DurableContext, tag string, out *result) error {
	one := hatchet.RunManyOpt{Input: program{Tag: tag}}
	runs, err := x.child.RunMany(ctx, []hatchet.RunManyOpt{one, one, one})
	if err != nil {
		return err
	}
	for i := range runs {
		outputs, err := runs[i].Result()
		if err != nil {
			return err
		}
		var r result
		if err := outputs.TaskOutput(x.child.GetName()).Into(&r); err != nil {
			return err
		}
		out.Value = strings.TrimSpace(out.Value + " " + r.Value)
	}
	return nil
}
