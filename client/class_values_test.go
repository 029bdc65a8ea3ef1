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

type code string

func (c code) MarshalText() ([]byte, error) { return []byte(c), nil }

func TestValueArrivesOrIsRefused(t *testing.T) {
	type file struct {
		Data []byte `json:"data"`
	}
	type order struct {
		Cents int       `json:"cents"`
		Zip   int       `json:"zip,string"`
		Rate  float64   `json:"rate,string"`
		At    time.Time `json:"at"`
		Note  *string   `json:"note"`
	}
	type members = map[string]any
	type raw = json.RawMessage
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
		{send: sendAs[float64], value: 1<<53 + 1, problem: "input is 9007199254740993"},
		{send: sendAs[float64], value: raw(`1180591620717411303424`), want: float64(1 << 70)},
		{send: sendAs[float64], value: raw(`1e-400`), problem: "input is 1e-400"},
		{send: sendAs[float64], value: "NaN", problem: "float64"},
		{send: sendAs[[]float32], value: []float64{0.1, float64(float32(0.1)), 5}, want: []float32{0.1, 0.1, 5}},
		{send: sendAs[[]float32], value: []float64{1234567.89}, problem: "input.0 is 1234567.89"},
		{send: sendAs[int], value: true, problem: "int"},
		{send: sendAs[int], value: "00501", problem: "int"},
		{send: sendAs[int], value: 1.5, problem: "int"},
		{send: sendAs[order], value: members{"cents": nil}, problem: "input.cents is null"},
		{send: sendAs[order], value: members{"at": nil}, problem: "input.at is null"},
		{send: sendAs[order], value: members{"zip": "00501"}, problem: `input.zip is "00501"`},
		{send: sendAs[order], value: members{"rate": "-Inf"}, problem: `input.rate is "-Inf"`},
		{send: sendAs[order], value: members{"cents": 1, "CENTS": 2}, problem: `"CENTS" and "cents"`},
		{send: sendAs[order], value: members{"Cents": 1, "zip": "501", "note": nil}, want: order{Cents: 1, Zip: 501}},
		{send: sendAs[[]string], value: []any{"a", nil}, problem: "input.1 is null"},
		{send: sendAs[[2]int], value: []int{1, 2, 3}, problem: "input has 3 items"},
		{send: sendAs[[2]int], value: []int{1}, problem: "input has 1 items"},
		{send: sendAs[map[int]bool], value: members{"00501": true}, problem: `the key "00501"`},
		{send: sendAs[map[int]bool], value: members{"0": true, "-5": true}, want: map[int]bool{0: true, -5: true}},
		{send: sendAs[any], value: members{"x": math.Inf(1)}, problem: "input.x is +Inf"},
		{send: sendAs[any], value: []string{"\xff"}, problem: `input.0 is "\xff"`},
		{send: sendAs[any], value: []code{"\xff"}, problem: `input.0 is "\xff"`},
		{send: sendAs[any], value: raw("\"\xff\""), problem: "must be UTF-8 text"},
		{send: sendAs[map[string]int], value: map[string]int{"\xff": 1}, problem: `input is "\xff"`},
		{send: sendAs[string], value: raw(`"a\ud83d"`), problem: "half of a character"},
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

func TestResultThatWouldChangeIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "echo", func() *echo { return &echo{} }, limpet.ClassOptions{})
		limpet.NewMethod(class, "echo", func(_ *echo, _ limpet.Context, in any) (any, error) { return in, nil })
		cluster.StartWorker(limpet.WithClasses(class))
		_, err := limpet.NewCaller[any, int](cluster.Client(), "echo", "echo").Call(t.Context(), "k", nil)
		wantText(t, fmt.Sprint(err), "output is null", "*int")
		_, err = limpet.NewCaller[any, [1]int](cluster.Client(), "echo", "echo").Call(t.Context(), "k", []int{1, 2})
		wantText(t, fmt.Sprint(err), "output has 2 items")
		_, err = limpet.NewCaller[any, struct{}](cluster.Client(), "echo", "echo").Call(t.Context(), "k", nil)
		wantNoError(t, err)
	})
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
