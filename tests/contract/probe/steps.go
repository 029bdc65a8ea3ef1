package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	limpet "github.com/limpet-dev/limpet/client"
)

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
	case "step":
		return r.takeStep(ctx, s)
	case "step-once":
		return r.takeStep(ctx, s, limpet.AtMostOnce())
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
	}
	return nil, r.do(ctx, s, out)
}

func (r stepRunner[Out]) takeStep(ctx limpet.Context, s step, options ...limpet.StepOption) ([]string, error) {
	out, err := limpet.Step(ctx, s.Text, func(ctx context.Context) (inner Out, err error) {
		err = r.executeAll(ctx.(limpet.Context), s.Steps, &inner) //nolint:forcetypeassert // Step promises this type
		return inner, err
	}, options...)
	return *r.values(&out), err
}

func (r stepRunner[Out]) draw(word string) ([]string, error) {
	err := r.probe.record(word)
	events, readErr := os.ReadFile(fileOf(r.probe.Key, "events"))
	draws := slices.DeleteFunc(strings.Fields(string(events)), func(event string) bool { return event != word })
	return []string{word + strconv.Itoa(len(draws))}, errors.Join(err, readErr)
}

func (r stepRunner[Out]) try(ctx limpet.Context, steps []step) ([]string, error) {
	var out Out
	err := r.executeAll(ctx, steps, &out)
	if err == nil || ctx.Err() != nil {
		return *r.values(&out), err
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
