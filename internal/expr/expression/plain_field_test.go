package expression_test

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func newKeyEvaluator(tb testing.TB) *expression.Evaluator {
	tb.Helper()
	e, err := expression.NewFor(expression.Keys)
	if err != nil {
		tb.Fatal(err)
	}
	return e
}

// drawObject returns a text that is usually a JSON object, with members that could mislead a scan.
func drawObject(t *rapid.T) []byte {
	names := rapid.SampledFrom([]string{`"key"`, `"key"`, `"key"`, `"id"`, `"id"`, `"Key"`, `"k\u0065y"`, `"a\""`})
	values := rapid.SampledFrom([]string{
		`"a"`, `"` + strings.Repeat("b", 70) + `"`, `""`, `"key"`, `"Köln"`, `"1e999"`, `"a,{"`, `"a\\"`, `"a\",\"key\":\"b"`, `"\u0041"`, "\"\xff\"",
		`7`, `12345678`, `1.5`, `1e3`, `1E999`, strings.Repeat("9", 310) + ".5", `null`, `true`,
		`{"key":"inner"}`, `["x","key","y"]`, `[{"key":"z"},1e999]`, `{}`, `}`,
	})
	members := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) string {
		return names.Draw(t, "name") + rapid.SampledFrom([]string{":", " : "}).Draw(t, "colon") + values.Draw(t, "value")
	}), 0, 4).Draw(t, "members")
	return []byte("{" + strings.Join(members, ",") + rapid.SampledFrom([]string{"}", "}", "}", "}", "} ", "}{}"}).Draw(t, "end"))
}

// comparablePart removes the steps that depend on caches. It also removes the number from the error for a number that is
// too large, because the error can name any of several.
func comparablePart(r expression.Result) expression.Result {
	r.Steps, r.SetupSteps = r.Steps-r.SetupSteps, 0
	r.Text, _, _ = strings.Cut(r.Text, "too large: ")
	return r
}

func TestPlainFieldHasTheResultOfTheGeneralEvaluation(t *testing.T) {
	plain, general := newKeyEvaluator(t), newKeyEvaluator(t)
	testkit.Check(t, func(t *rapid.T) {
		for range 10 {
			event := &expression.Event{Payload: drawObject(t)}
			if rapid.Bool().Draw(t, "has metadata") {
				event.Metadata = drawObject(t)
			}
			steps := rapid.SampledFrom([]int{1, 2, 3, 100, 100}).Draw(t, "steps")
			for _, text := range []string{"input.key", "string(input.key)", "input.id", "input.key.key", "string(input.id)+string(input.key)"} {
				// The parentheses prevent the scan.
				got, want := plain.EvaluateStickyKey(text, event, steps), general.EvaluateStickyKey("("+text+")", event, steps)
				if comparablePart(got) != comparablePart(want) {
					t.Fatalf("%s of %q and %q: got %+v, want %+v", text, event.Payload, event.Metadata, got, want)
				}
			}
		}
	})
}

func TestPlainFieldHasNoEarlierKeyFromAnotherEvent(t *testing.T) {
	e := newKeyEvaluator(t)
	e.Evaluate("string(input.n)", nil, &expression.Event{Payload: []byte(`{"key":"old","n":12345678}`)}, 100)
	event := &expression.Event{Payload: []byte(`{"key":"new"}`)}
	got := e.Evaluate("input.key", nil, event, 100)
	if earlier := e.EarlierKey("input.key", got.Key, event, 100); got.Key != "new" || earlier != "" {
		t.Errorf("got the key %q and the earlier key %q, want only new", got.Key, earlier)
	}
}

func TestPlainFieldDoesNotDecodeTheInput(t *testing.T) {
	e := newKeyEvaluator(t)
	payload := `{"input":[` + strings.Repeat(`{"a":"b"},`, 100) + `1],"key":"k"}`
	var got expression.Result
	n := testing.AllocsPerRun(10, func() {
		got = e.EvaluateStickyKey("string(input.key)", &expression.Event{Payload: []byte(payload)}, 100)
	})
	if got.Key != "k" || n > 20 {
		t.Errorf("got %+v with %v allocations, want the key k with up to 20", got, n)
	}
}

// An event can trigger many workflows, and no limit counts the steps for reading its payload.
func TestManyExpressionsReadAPayloadAtMostTwice(t *testing.T) {
	payload := `{"key":"k","id":"i","n":7,"text":"` + strings.Repeat("x", 1000) + `"}`
	for _, texts := range [][]string{{"input.key", "input.key + input.id"}, {"input.key", "input.id"}, {"input.n"}} {
		e, reads := newKeyEvaluator(t), 0
		for _, text := range texts {
			e.Evaluate(text, nil, nil, 100) // compiles the expression
		}
		e.YieldTo(func() bool { reads++; return true }) // called before each read of a long value
		event := &expression.Event{Payload: []byte(payload)}
		for _, text := range slices.Repeat(texts, 5) {
			if got := e.EvaluateStickyKey(text, event, 100); got.Fault != expression.FaultNone {
				t.Fatalf("%s: got %+v", text, got)
			}
		}
		if reads > 2 {
			t.Errorf("%q read the payload %d times, want at most one scan and one decoding", texts, reads)
		}
	}
}

func TestManyPlainFieldsYield(t *testing.T) {
	e, event := newKeyEvaluator(t), &expression.Event{Payload: []byte(`{"key":"k"}`)}
	got := e.Evaluate("input.key", nil, event, 100)
	e.YieldTo(func() bool { return false })
	for steps := 0; steps < 256 && got.Fault == expression.FaultNone; steps += got.Steps {
		got = e.Evaluate("input.key", nil, event, 100)
	}
	if got.Fault != expression.FaultCostly {
		t.Errorf("got %+v after 256 steps, want yield to end the evaluation", got)
	}
}
