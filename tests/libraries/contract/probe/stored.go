package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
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
	Blobs [][]byte `json:"go_blobs"`
}

type storedProbe struct {
	limpet.Stored[storedState]

	Lines   limpet.StoredList[string]      `json:"lines"`
	Notes   limpet.StoredList[string]      `json:"notes"`
	Checked limpet.StoredList[checkedText] `json:"checked"`

	client   *limpet.Client
	version  *int
	folder   func() limpet.Folder              // nil unless the class has a folder
	usePorts func(context.Context, step) error // nil unless the class has ports
	amount   func() float64                    // nil unless the class has a resource
}

type folderProbe struct {
	storedProbe

	Folder limpet.Folder `sticky:"SOFT"`
}

func (p *storedProbe) useFolder(s step, out *storedResult) error {
	folder := p.folder()
	switch s.Do {
	case "write":
		return os.WriteFile(filepath.Join(folder.Path(), s.Text), nil, 0o600)
	case "path":
		out.Values = append(out.Values, folder.Path())
		return nil
	}
	out.Values = append(out.Values, map[bool]string{true: "new", false: "kept"}[folder.IsNew()])
	entries, err := os.ReadDir(folder.Path())
	for _, entry := range entries {
		out.Values = append(out.Values, entry.Name())
	}
	return err
}

var constantLines = slices.Grow([]string{"start"}, 10) //nolint:gochecknoglobals // keys share it on purpose

// twiceProbe can put its lines into a second field.
type twiceProbe struct {
	limpet.Stored[struct {
		storedState

		Other []string `json:"other"`
	}]
}

func (p *twiceProbe) run(ctx limpet.Context, steps []step) (out storedResult, err error) {
	for _, s := range steps {
		if s.Do == "twice" {
			p.State.Other = p.State.Lines
		} else {
			err = errors.Join(err, new(storedProbe).do(ctx, &p.State.storedState, s, &out))
		}
	}
	out.Lines = p.State.Lines
	return out, err
}

// bareProbe has no hooks.
type bareProbe struct {
	limpet.Stored[storedState]

	calls int
}

func (p *bareProbe) run(_ limpet.Context, steps []step) (storedResult, error) {
	p.calls++
	for _, s := range steps {
		p.State.Lines = append(p.State.Lines, fmt.Sprint(s.Text, ":", p.calls))
	}
	return storedResult{Lines: p.State.Lines}, nil
}

// closingProbe executes the steps of the hook close in Save, because Close has no context.
type closingProbe struct{ storedProbe }

func (p *closingProbe) Save(ctx limpet.Context) error {
	return runStepsOfHook(ctx, p.Key, "close", p.run)
}

type storedResult struct {
	Lines  []string `json:"lines"`
	Cursor string   `json:"cursor,omitempty"`
	Blobs  []string `json:"blobs,omitempty"`
	Values []string `json:"values,omitempty"`
	// Version is nil unless the class is live.
	Version *int `json:"version,omitempty"`
}

// plain returns a probe for the steps that all classes have.
func (p *storedProbe) plain() *probe {
	return &probe{Instance: p.Instance, client: p.client, usePorts: p.usePorts}
}

func (p *storedProbe) beginHook(hook string) error {
	lines, err := json.Marshal(append([]string{}, p.State.Lines...))
	return errors.Join(err, p.plain().replace("seen", lines), p.plain().record(hook))
}

func (p *storedProbe) Load(ctx limpet.Context) error {
	if err := p.beginHook("load"); err != nil {
		return err
	}
	p.plain().hold("load")
	return runStepsOfHook(ctx, p.Key, "load", p.run)
}

func (p *storedProbe) Rollback(ctx limpet.Context) error {
	// The hook's context must outlast a cancelled call.
	return errors.Join(ctx.Err(), p.beginHook("rollback"), runStepsOfHook(ctx, p.Key, "rollback", p.run))
}

func (p *storedProbe) Close() error { return p.plain().record("close") }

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

func (p *storedProbe) runner(state *storedState) stepRunner[storedResult] {
	return stepRunner[storedResult]{
		probe: p.plain(), values: func(r *storedResult) *[]string { return &r.Values },
		do: func(ctx limpet.Context, s step, out *storedResult) error { return p.do(ctx, state, s, out) },
	}
}

func (p *storedProbe) runOn(ctx limpet.Context, state *storedState, steps []step) (storedResult, error) {
	out := storedResult{Version: p.version}
	if err := p.runner(state).executeAll(ctx, steps, &out); err != nil {
		return storedResult{}, err
	}
	out.Lines = state.Lines
	return out, nil
}

func (p *storedProbe) do(ctx limpet.Context, state *storedState, s step, out *storedResult) (err error) {
	number, _ := strconv.ParseInt(s.Text, 10, 64) // 0 for steps without a number
	switch s.Do {
	case "add":
		state.Lines = append(state.Lines, s.Text)
	case "read":
		out.Values = append(out.Values, state.Lines...)
	case "amount":
		out.Values = append(out.Values, fmt.Sprint(p.amount()))
	case "grow":
		state.Lines = append(state.Lines, strings.Repeat("x", int(number)))
	case "edit":
		state.Lines[0] = s.Text
	case "remove":
		state.Lines = slices.Delete(state.Lines, int(number), int(number)+1)
	case "blob":
		blob, err := hex.DecodeString(s.Text)
		state.Blobs = append(state.Blobs, blob)
		return err
	case "invert":
		for i := range state.Blobs[number] {
			state.Blobs[number][i] ^= 255
		}
	case "blobs":
		for _, blob := range state.Blobs {
			out.Blobs = append(out.Blobs, hex.EncodeToString(blob))
		}
	case "constant":
		state.Lines = constantLines
	case "charge":
		err := p.plain().record("id=" + limpet.CallID(ctx))
		_, callErr := newCaller[json.RawMessage, result](p.client, *s.Call).Call(ctx, s.Call.Key, s.Call.Argument, limpet.WithIdempotencyKey(limpet.CallID(ctx)))
		return errors.Join(err, callErr)
	case "retry-after":
		return limpet.RetryAfter(errors.New("later"), time.Duration(number)*time.Second)
	case "unordered":
		tags := map[string]bool{"a": true, "b": true, "c": true, "d": true, "e": true, "f": true, "g": true, "h": true}
		_, err = newCaller[[]step, result](p.client, *s.Call).Call(ctx, s.Call.Key, []step{{Do: "add", Text: "once", Tags: tags}})
	case "own":
		state.Own, state.Nested.Own = number, s.Text
	case "include":
		return runStepsOfHook(ctx, p.Key, s.Text, p.run)
	case "note":
		return p.plain().record(s.Text)
	case "timer":
		name, delay, _ := strings.Cut(s.Text, " ")
		after, err := parseDuration(delay)
		method := newCaller[json.RawMessage, result](p.client, *s.Call)
		return errors.Join(err, method.SetTimer(ctx, name, after, s.Call.Argument))
	case "timer-at":
		name, date, _ := strings.Cut(s.Text, " ")
		at, err := time.Parse(time.RFC3339, date)
		return errors.Join(err, newCaller[json.RawMessage, result](p.client, *s.Call).SetTimerAt(ctx, name, at, s.Call.Argument))
	case "cancel-timer":
		return p.CancelTimer(ctx, s.Text)
	case "list":
		return p.useList(ctx, state, s, out)
	case "write", "path", "files":
		return p.useFolder(s, out)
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

const day = 24 * time.Hour

// parseDuration is like [time.ParseDuration], but the text can begin with a number of days, as in the other libraries.
func parseDuration(text string) (time.Duration, error) {
	days, rest, hasDays := strings.Cut(text, "d")
	if !hasDays {
		return time.ParseDuration(text)
	}
	count, countErr := strconv.Atoi(days)
	duration, err := time.ParseDuration("0s" + rest)
	return time.Duration(count)*day + duration, errors.Join(countErr, err)
}

func declareStored(c *limpet.Client, name string) limpet.AnyClass {
	if strings.Contains(name, "twice") {
		class := limpet.NewClass(c, qualify(name), func() *twiceProbe { return &twiceProbe{} }, limpet.ClassOptions{})
		limpet.NewMethod(class, "run", (*twiceProbe).run)
		return class
	}
	if strings.Contains(name, "bare") {
		class := limpet.NewClass(c, qualify(name), func() *bareProbe { return &bareProbe{} }, limpet.ClassOptions{})
		limpet.NewMethod(class, "run", (*bareProbe).run)
		return class
	}
	if strings.Contains(name, "closing") {
		class := limpet.NewClass(c, qualify(name), func() *closingProbe { return &closingProbe{storedProbe{client: c}} }, limpet.ClassOptions{Saves: limpet.OnLeave})
		limpet.NewMethod(class, "run", (*closingProbe).run)
		return class
	}
	options, version := liveOptions(name, limpet.ClassOptions{
		Unrecorded: strings.Contains(name, "unrecorded"), Keep: 30 * day, Idle: 2 * time.Hour, Age: 3 * day,
	})
	if strings.Contains(name, "folder") {
		class := limpet.NewClass(c, qualify(name), func() *folderProbe {
			p := &folderProbe{storedProbe: storedProbe{client: c, version: version}}
			p.folder = func() limpet.Folder { return p.Folder }
			return p
		}, options)
		addLiveMethods(class, (*folderProbe).run, (*folderProbe).peek)
		limpet.NewMethod(class, "run", (*folderProbe).run)
		limpet.NewMethod(class, "retried", (*folderProbe).run, limpet.WithRetries(1))
		return class
	}
	class := limpet.NewClass(c, qualify(name), func() *storedProbe { return &storedProbe{client: c, version: version} }, options)
	addLiveMethods(class, (*storedProbe).run, (*storedProbe).peek)
	limpet.NewMethod(class, "run", (*storedProbe).run)
	limpet.NewMethod(class, "camelcase", (*storedProbe).run)
	limpet.NewMethod(class, "retried", (*storedProbe).run, limpet.WithRetries(1))
	limpet.NewMethod(class, "short", (*storedProbe).run, limpet.WithExecutionTimeout(time.Second))
	limpet.NewMethod(class, "paused", (*storedProbe).run, limpet.WithRetries(2), limpet.WithBackoff(2, 2*time.Second))
	limpet.NewMethod(class, "hasty", (*storedProbe).run, limpet.WithScheduleTimeout(time.Second))
	switch {
	case !strings.Contains(name, "guarded"):
	case os.Getenv("WITHOUT_OPTIONS") != "":
		limpet.NewMethod(class, "ring", (*storedProbe).run)
	default:
		limpet.NewMethod(class, "ring", (*storedProbe).run, limpet.WithTimerOnly())
	}
	return class
}
