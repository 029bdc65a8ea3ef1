package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type echo struct{ limpet.Instance }

// sendAs sends a value to a method whose argument has the type In, and returns what has arrived.
func sendAs[In any](t *testing.T, value any) (arrived any, err error) {
	t.Helper()
	cluster := limpettest.New(t)
	class := limpet.NewClass(cluster.Client(), "echo", func() *echo { return &echo{} }, limpet.ClassOptions{})
	limpet.NewMethod(class, "take", func(_ *echo, _ limpet.Context, in In) (struct{}, error) {
		arrived = in
		return struct{}{}, nil
	})
	cluster.StartWorker(limpet.WithClasses(class))
	_, err = limpet.NewCaller[any, struct{}](cluster.Client(), "echo", "take").Call(t.Context(), "k", value)
	return arrived, err
}

func TestValueArrivesOrIsRefused(t *testing.T) {
	type file struct {
		Data []byte `json:"data"`
	}
	type members = map[string]any
	for _, c := range []struct {
		send        func(*testing.T, any) (any, error)
		value, want any
		problem     string
	}{
		{send: sendAs[file], value: file{[]byte{0, 255}}, want: file{[]byte{0, 255}}},
		{send: sendAs[file], value: members{"data": members{"$limpet.bytes": "AP8="}}, want: file{[]byte{0, 255}}},
		{send: sendAs[[]byte], value: members{"type": "Buffer", "data": []int{0, 255}, "$limpet.bytes": true}, want: []byte{0, 255}},
		{send: sendAs[[]int64], value: []int64{1<<53 + 1}, want: []int64{1<<53 + 1}},
		{send: sendAs[any], value: []int64{1 << 53}, want: []any{float64(1 << 53)}},
		{send: sendAs[any], value: []int64{1<<53 + 1}, problem: "input.0 is 9007199254740993"},
		{send: sendAs[float64], value: 1<<53 + 1, want: float64(1 << 53)},
		{send: sendAs[any], value: members{"x": math.Inf(1)}, problem: "input.x is +Inf"},
		{send: sendAs[any], value: []string{"\xff"}, want: []any{"\ufffd"}},
		{send: sendAs[map[string]int], value: map[string]int{"\xff": 1}, want: map[string]int{"\ufffd": 1}},
		{send: sendAs[string], value: json.RawMessage(`"a\ud83d"`), want: "a\ufffd"},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			got, err := c.send(t, c.value)
			if !reflect.DeepEqual(got, c.want) || (err == nil) != (c.problem == "") {
				t.Errorf("%v has arrived as %v, with the error %v", c.value, got, err)
			} else if err != nil {
				wantText(t, err.Error(), c.problem)
			}
		})
	}
}

func TestErrorOfAMethodHasACode(t *testing.T) {
	for _, c := range []struct {
		err                  error
		code, message, steps string
	}{
		{fmt.Errorf("booking: %w", &limpet.AppError{Code: "sold_out", Message: "no seats"}), "sold_out", "no seats", "load a, add a"},
		{&limpet.AppError{Code: "limpet.timeout"}, limpet.CodeCrash, `AppError.Code is "limpet.timeout"`, "load a, add a"},
		{errInjected, limpet.CodeCrash, "tenant 7: injected failure", "load a, add a, add a"},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			s := newCounterService(t)
			cluster := limpettest.New(t, s.logOption(), limpet.WithInterceptor(func(ctx context.Context, _ limpet.TaskInfo, next func(context.Context) error) error {
				if err := next(ctx); err != nil {
					return fmt.Errorf("tenant 7: %w", err)
				}
				return nil
			}))
			cluster.StartWorker(s.declare(cluster.Client(), limpet.ClassOptions{}, limpet.WithRetries(1)))
			fail := func(limpet.Context) error { return c.err }
			s.on("add", fail, fail)
			_, err := s.add.Call(t.Context(), "a", amount{1})
			if failed, ok := errors.AsType[*limpet.RunError](err); !ok || failed.Code != c.code {
				t.Fatalf("got %v, want the code %s", err, c.code)
			}
			wantText(t, err.Error(), c.message)
			s.wantSteps(c.steps)
		})
	}
}

func TestCallIsRepeatedAttachedAndCancelled(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t)
		s.on("add", func(ctx limpet.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		first, _ := s.add.Start(t.Context(), "a", amount{1}, limpet.WithIdempotencyKey("k"))
		second, _ := s.add.Start(t.Context(), "a", amount{1}, limpet.WithIdempotencyKey("k"))
		s.wantSteps("load a, add a")
		if _, err := s.add.Attach(t.Context(), "b", first.RunID()); err == nil {
			t.Error("attached to the call of another key")
		}
		attached, err := s.add.Attach(t.Context(), "a", second.RunID())
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		if err := attached.Cancel(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, err = first.Result(t.Context())
		if failed, ok := errors.AsType[*limpet.RunError](err); !ok || failed.Code != limpet.CodeCancelled || time.Since(began) > 0 {
			t.Errorf("got %v after %v, want a cancellation at once", err, time.Since(began))
		}
	})
}
