package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// handles has the context that the step "handle" has kept for each key.
var handles sync.Map //nolint:gochecknoglobals // the runner of a step's function must find it

// stepRunner executes the steps that all classes have for the scenarios of [limpet.Step]. Out is the result of the class.
type stepRunner[Out any] struct {
	probe *probe
	// do executes the other steps of the class.
	do     func(limpet.Context, step, *Out) error
	values func(*Out) *[]string
}

func (r stepRunner[Out]) executeAll(ctx limpet.Context, steps []step, out *Out) error {
	for _, s := range steps {
		values, err := r.execute(ctx, s, out)
		if err != nil {
			return err
		}
		*r.values(out) = append(*r.values(out), values...)
	}
	return nil
}

func (r stepRunner[Out]) execute(ctx limpet.Context, s step, out *Out) (values []string, _ error) {
	switch s.Do {
	case "step", "step-once":
		return r.takeStep(ctx, s)
	case "within":
		limit, _ := strconv.Atoi(s.Text) // the driver has formatted it
		limited, cancel := context.WithTimeout(ctx, time.Duration(limit)*time.Millisecond)
		defer cancel()
		return r.takeStep(limited, s.Steps[0])
	case "handle":
		handles.Store(r.probe.Key, ctx)
		return nil, nil
	case "handle-step":
		handle, _ := handles.Load(r.probe.Key)
		return r.takeStep(handle.(limpet.Context), s) //nolint:forcetypeassert // only "handle" stores values
	case "yielding", "yielding-once":
		return nil, r.loopOverStep(ctx, s, out)
	case "numbers", "sizes", "chunk":
		return r.executeWithSizes(ctx, s)
	case "draw":
		return r.draw(s.Text)
	case "big":
		size, err := strconv.Atoi(s.Text)
		return []string{strings.Repeat("x", size)}, err
	case "step-id":
		id, err := limpet.StepID(ctx)
		if err != nil {
			return nil, err
		}
		return nil, r.probe.record("id=" + id)
	case "try":
		return r.try(ctx, s.Steps)
	case "together":
		return r.together(ctx, s.Steps)
	case "detach":
		go func() {
			_, err := r.try(ctx, s.Steps)
			log.Println("detached steps have ended:", err, mark(r.probe.Key, s.Text))
		}()
		return nil, nil
	case "fallback":
		if values, err := r.valuesOf(ctx, s.Steps[:1]); err == nil || ctx.Err() != nil {
			return values, err
		}
		return r.valuesOf(ctx, s.Steps[1:])
	case "finally":
		_, err := r.valuesOf(ctx, s.Steps[:1])
		_, cleanupErr := r.valuesOf(ctx, s.Steps[1:])
		return nil, cmp.Or(cleanupErr, err)
	case "ask":
		answer, err := newCaller[json.RawMessage, result](r.probe.client, *s.Call).Call(ctx, s.Call.Key, s.Call.Argument)
		return answer.Values, err
	case "report":
		return nil, r.probe.record("values=" + strings.Join(*r.values(out), ","))
	case "sleep":
		return nil, sleep(ctx, s.Text)
	case "fail-rich":
		return nil, &gatewayError{message: s.Text, Authorization: "sk_secret"}
	}
	return nil, r.do(ctx, s, out)
}

// valuesOf executes inner steps, which fill a result of their own.
func (r stepRunner[Out]) valuesOf(ctx limpet.Context, steps []step) ([]string, error) {
	var out Out
	err := r.executeAll(ctx, steps, &out)
	return *r.values(&out), err
}

func sleep(ctx context.Context, milliseconds string) error {
	d, err := time.ParseDuration(milliseconds + "ms")
	select {
	case <-time.After(d):
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// gatewayError is an error that a library can't copy.
type gatewayError struct {
	message       string
	Authorization string
}

func (e *gatewayError) Error() string { return e.message }

func (s step) options() (options []limpet.StepOption) {
	if strings.HasSuffix(s.Do, "-once") {
		options = append(options, limpet.AtMostOnce())
	}
	if s.Retry {
		options = append(options, limpet.Retry())
	}
	if s.Independent {
		options = append(options, limpet.Independent())
	}
	return options
}

func (r stepRunner[Out]) takeStep(ctx context.Context, s step) ([]string, error) {
	out, err := limpet.Step(ctx, s.Text, func(ctx context.Context) (inner Out, err error) {
		err = r.executeAll(ctx.(limpet.Context), s.Steps, &inner) //nolint:forcetypeassert // Step promises this type
		return inner, err
	}, s.options()...)
	return *r.values(&out), err
}

func (r stepRunner[Out]) loopOverStep(ctx limpet.Context, s step, out *Out) error {
	generate := func(ctx context.Context, yield func(any) error) error {
		for _, one := range s.Steps {
			if err := r.yieldValues(ctx.(limpet.Context), one, yield); err != nil { //nolint:forcetypeassert // as for Step
				return err
			}
		}
		return nil
	}
	for item, err := range limpet.YieldingStep(ctx, s.Text, generate, s.options()...) {
		if err != nil {
			return err
		}
		text, _ := item.(string)
		*r.values(out) = append(*r.values(out), text)
		for _, one := range s.Body[text] {
			if one.Do == "break" {
				return nil
			}
			if err := r.executeAll(ctx, []step{one}, out); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r stepRunner[Out]) yieldValues(ctx limpet.Context, s step, yield func(any) error) error {
	if s.Do == "nan" {
		return yield(math.NaN())
	}
	values, err := r.valuesOf(ctx, []step{s})
	for i := 0; err == nil && i < len(values); i++ {
		err = yield(values[i])
	}
	return err
}

// executeWithSizes executes the steps that make or measure many or large values.
func (r stepRunner[Out]) executeWithSizes(ctx limpet.Context, s step) (values []string, err error) {
	number, _ := strconv.Atoi(s.Text) // 0 for "sizes"
	switch s.Do {
	case "numbers":
		for i := range number {
			values = append(values, strconv.Itoa(i))
		}
	case "sizes":
		values, err = r.valuesOf(ctx, s.Steps)
		for i, value := range values {
			values[i] = strconv.Itoa(len(value))
		}
	case "chunk":
		err = ctx.Stream([]byte(strings.Repeat("x", number)))
	}
	return values, err
}

func (r stepRunner[Out]) draw(word string) ([]string, error) {
	err := r.probe.record(word)
	events, readErr := os.ReadFile(fileOf(r.probe.Key, "events"))
	draws := slices.DeleteFunc(strings.Fields(string(events)), func(event string) bool { return event != word })
	return []string{word + strconv.Itoa(len(draws))}, errors.Join(err, readErr)
}

func (r stepRunner[Out]) try(ctx limpet.Context, steps []step) ([]string, error) {
	values, err := r.valuesOf(ctx, steps)
	if err == nil || ctx.Err() != nil {
		return values, err
	}
	if interrupted, ok := errors.AsType[*limpet.StepInterruptedError](err); ok {
		return []string{fmt.Sprintf("interrupted %s %s", interrupted.Name, interrupted.ID)}, nil
	}
	if app, ok := errors.AsType[*limpet.AppError](err); ok {
		return []string{fmt.Sprintf("refused %s %s", app.Code, app.Message)}, nil
	}
	return []string{"error " + err.Error()}, nil
}

func (r stepRunner[Out]) together(ctx limpet.Context, steps []step) (values []string, _ error) {
	outs, errs := make([]Out, len(steps)), make([]error, len(steps))
	var branches sync.WaitGroup
	for i := range steps {
		branches.Go(func() { errs[i] = r.executeAll(ctx, steps[i:i+1], &outs[i]) })
	}
	branches.Wait()
	for i := range outs {
		values = append(values, *r.values(&outs[i])...)
	}
	return values, cmp.Or(errs...)
}
