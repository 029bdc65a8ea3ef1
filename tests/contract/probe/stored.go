package main

import (
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

type storedState struct {
	Lines  []string `json:"lines"`
	Own    int64    `json:"go"`
	Nested struct {
		Own string `json:"go"`
	} `json:"nested"`
}

type storedProbe struct {
	limpet.Stored[storedState]

	client  *limpet.Client
	version *int
}

type storedResult struct {
	Lines  []string `json:"lines"`
	Cursor string   `json:"cursor,omitempty"`
	// Version is nil unless the class is live.
	Version *int `json:"version,omitempty"`
}

// plain returns a probe for the steps that all classes have.
func (p *storedProbe) plain() *probe { return &probe{Instance: p.Instance, client: p.client} }

func (p *storedProbe) Load(limpet.Context) error     { return p.plain().record("load") }
func (p *storedProbe) Rollback(limpet.Context) error { return p.plain().record("rollback") }
func (p *storedProbe) Close() error                  { return p.plain().record("close") }

func (p *storedProbe) run(ctx limpet.Context, steps []step) (storedResult, error) {
	return p.runOn(ctx, &p.State, steps)
}

func (p *storedProbe) peek(ctx limpet.Context, steps []step) (storedResult, error) {
	state, err := p.CopyState(ctx)
	if err != nil {
		return storedResult{}, err
	}
	return p.runOn(ctx, state, steps)
}

func (p *storedProbe) runOn(ctx limpet.Context, state *storedState, steps []step) (storedResult, error) {
	out := storedResult{Version: p.version}
	for _, s := range steps {
		if err := p.do(ctx, state, s, &out); err != nil {
			return storedResult{}, err
		}
	}
	out.Lines = state.Lines
	return out, nil
}

func (p *storedProbe) do(ctx limpet.Context, state *storedState, s step, out *storedResult) (err error) {
	number, _ := strconv.ParseInt(s.Text, 10, 64) // 0 for steps without a number
	switch s.Do {
	case "add":
		state.Lines = append(state.Lines, s.Text)
	case "grow":
		state.Lines = append(state.Lines, strings.Repeat("x", int(number)))
	case "own":
		state.Own, state.Nested.Own = number, s.Text
	case "note":
		return p.plain().record(s.Text)
	case "timer":
		name, delay, _ := strings.Cut(s.Text, " ")
		after, err := time.ParseDuration(delay)
		method := limpet.NewCaller[json.RawMessage, result](p.client, s.Call.Class, s.Call.Method)
		return errors.Join(err, method.SetTimer(ctx, name, after, s.Call.Argument))
	case "cancel-timer":
		return p.CancelTimer(ctx, s.Text)
	case "destroy":
		return p.Destroy(ctx)
	case "publish":
		return p.Publish(ctx, json.RawMessage(s.Text))
	case "cursor":
		out.Cursor, err = p.Cursor(ctx)
	default:
		return p.plain().do(ctx, s, &result{})
	}
	return err
}

func declareStored(c *limpet.Client, name string) limpet.AnyClass {
	options, version := liveOptions(name, limpet.ClassOptions{Unrecorded: strings.Contains(name, "unrecorded")})
	class := limpet.NewClass(c, name, func() *storedProbe { return &storedProbe{client: c, version: version} }, options)
	addLiveMethods(class, (*storedProbe).run, (*storedProbe).peek)
	limpet.NewMethod(class, "run", (*storedProbe).run)
	limpet.NewMethod(class, "retried", (*storedProbe).run, limpet.WithRetries(1))
	limpet.NewMethod(class, "short", (*storedProbe).run, limpet.WithExecutionTimeout(time.Second))
	limpet.NewMethod(class, "paused", (*storedProbe).run, limpet.WithRetries(2), limpet.WithBackoff(2, 2*time.Second))
	limpet.NewMethod(class, "hasty", (*storedProbe).run, limpet.WithScheduleTimeout(time.Second))
	return class
}
