package main

import (
	"context"
	"io"
	"log"
	"os"
	"sync/atomic"
	"testing"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
)

// fake answers the operations in tests/libraries/contract/fake_bed.py.
type fake struct{ current atomic.Pointer[scenario] }

// scenario is the fake cluster of one scenario. It has the methods of a test that package limpettest calls.
type scenario struct {
	testing.TB

	cluster *limpettest.Cluster
	caller  *caller
	cleanup func()
}

func (*scenario) Helper()                           {}
func (*scenario) Output() io.Writer                 { return os.Stderr }
func (*scenario) Context() context.Context          { return context.Background() }
func (*scenario) Fatal(args ...any)                 { log.Panic(args...) }
func (*scenario) Fatalf(format string, args ...any) { log.Panicf(format, args...) }
func (s *scenario) Cleanup(cleanup func())          { s.cleanup = cleanup }

// Failed returns true, so that the cleanup of one scenario reports no error in the next scenario.
func (*scenario) Failed() bool { return true }

func (f *fake) begin(classes []string) {
	s := new(scenario)
	s.cluster = limpettest.New(s)
	s.caller = &caller{client: s.cluster.Client()}
	var options []limpet.WorkerOption
	for _, name := range classes {
		options = append(options, limpet.WithClasses(declare(s.cluster.Client(), name)))
	}
	s.cluster.StartWorker(options...)
	if earlier := f.current.Swap(s); earlier != nil {
		earlier.cleanup()
	}
}

func (f *fake) answer(ctx context.Context, r request) (any, error) {
	switch s := f.current.Load(); r.Op {
	case "begin":
		f.begin(r.Classes)
	case "stop":
		return true, s.cluster.RestartWorker()
	case "kill":
		s.cluster.KillWorker()
	case "kill_after_step":
		options := []limpettest.KillOption{limpettest.StepCount(r.Count)}
		if !r.Stored {
			options = append(options, limpettest.BeforeStoring())
		}
		s.cluster.KillWorkerAfterStep(r.Name, options...)
	case "repeat":
		s.cluster.KillWorkerBeforeNextResult()
		return s.caller.method(r).Call(ctx, r.Key, r.Argument)
	case "release":
		return true, s.cluster.Release(r.Class, r.Key)
	case "call_as":
		return s.caller.method(r).Call(ctx, r.Key, r.Argument, limpettest.AsUser(r.User))
	case "advance":
		duration, err := parseDuration(r.Duration)
		s.cluster.Advance(duration)
		return true, err
	case "now":
		return float64(s.cluster.Now().UnixMicro()) / 1e6, nil
	case "timers":
		return describeTimers(s.cluster.Timers(r.Class, r.Key)), nil
	case "set_state":
		s.cluster.SetState(r.Class, r.Key, r.Argument)
	case "remove":
		s.cluster.DeleteState(r.Class, r.Key)
	default:
		return s.caller.answer(ctx, r)
	}
	return true, nil
}

func describeTimers(timers []limpettest.Timer) map[string]any {
	described := map[string]any{}
	for _, t := range timers {
		described[t.Name] = map[string]any{
			"method": t.Method, "argument": t.Argument, "due": float64(t.Due.UnixMicro()) / 1e6, "failures": t.Failures, "problem": t.Error,
		}
	}
	return described
}
