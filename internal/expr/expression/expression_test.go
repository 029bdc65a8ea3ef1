package expression_test

import (
	"strings"
	"testing"
	"unicode/utf8"

	"cel.dev/cel-go/cel"
	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func newEvaluator(tb testing.TB) *expression.Evaluator {
	tb.Helper()
	e, err := expression.NewFor(expression.Conditions)
	if err != nil {
		tb.Fatal(err)
	}
	return e
}

func TestEvaluate(t *testing.T) {
	e := newEvaluator(t)
	for _, c := range []struct {
		text, output, payload string
		want                  bool
		fault                 string
	}{
		{text: "output.n > 50", output: `{"n":51}`, want: true},
		{text: "output.n > 50", output: `{"n":50}`},
		{text: "output.n > 50", output: `{}`, fault: "no such key"},
		{text: "input.user == 'a' && payload.user == 'a'", payload: `{"user":"a"}`, want: true},
		{text: "has(output.a.b) && !has(output.c) && output.a['b'] != 2", output: `{"a":{"b":1}}`, want: true},
		{text: "output.l.map(x, x * 2.0) + [1.0] == [2.0, 4.0, 1.0]", output: `{"l":[1,2]}`, want: true},
		{text: "output.l.filter(x, x > 1.0).size() == 1 && 2 in output.l", output: `{"l":[1,2]}`, want: true},
		{text: "output.l.exists_one(i, i == output.l[0])", output: `{"l":[1,2]}`, want: true},
		{text: "output.s.matches('^a+$') ? output.s.startsWith('a') : false", output: `{"s":"aaa"}`, want: true},
		{text: "output.m[output.k] == 'v'", output: `{"m":{"a":"v"},"k":"a"}`, want: true},
		{text: "true", want: true},
		{text: "' A b '.trim().lowerAscii() == 'a b' && input.s.split(',') == ['x','y'] && 'aXa'.replace('X', 'b').indexOf('b') == 1", payload: `{"s":"x,y"}`, want: true},
		{text: "event_key == 'user:update' && additional_metadata.source.lowerAscii() == 'web'", want: true},
		{text: "input.n.trim() == ''", payload: `{"n":1}`, fault: "no such overload"},
		{text: "output.n", output: `{"n":1}`, fault: "the result is an int, but must be true or false"},
		{text: "1 + 1", fault: "must be true or false"},
		{text: "nobody > 1", fault: "undeclared reference"},
		{text: "output.n >", fault: "not a valid CEL expression"},
		{text: "google.protobuf.Value{bool_value: true} == true", fault: "it creates a message"},
		{text: "'a' == '" + strings.Repeat("x", expression.MaxLength) + "'", fault: "the limit is"},
		{text: "output.n > 1", output: `{`, fault: "not valid JSON"},
	} {
		v := e.Evaluate(c.text, []byte(c.output), &expression.Event{Key: "user:update", Payload: []byte(c.payload), Metadata: []byte(`{"source":"Web"}`)}, expression.MaxSteps)
		if c.fault != "" {
			if v.Fault != expression.FaultBroken || !strings.Contains(v.Text, c.fault) {
				t.Errorf("%.60s of %.60s: %+v, want a fault with %q", c.text, c.output, v, c.fault)
			}
			continue
		}
		if v.Fault != 0 || v.Holds != c.want {
			t.Errorf("%.60s of %.60s = %+v, want %v", c.text, c.output, v, c.want)
		}
	}
}

// costlyExpressions need much more work than their length suggests. If the steps of the first one were counted only
// after the work, it would block a leader forever.
var costlyExpressions = []struct {
	name, text string
	// fault is a part of the error if the expression is rejected before its evaluation starts.
	fault string
	// passes is true if the expression can be registered, because its cost depends on the values.
	passes bool
}{
	{name: "doubled lists compared", text: "[[1]]" + strings.Repeat(".map(x,x+x)", 15) + ".exists(x, x == x)"},
	{name: "nested lists compared", text: "[[1]]" + strings.Repeat(".map(x,[x,x])", 15) + ".exists(x, x == x)"},
	{name: "nested maps compared", text: "[[1]]" + strings.Repeat(".map(x,{'a':x,'b':x})", 15) + ".exists(x, x == x)"},
	{name: "nested lists looked up", text: "[[1]]" + strings.Repeat(".map(x,[x,x])", 15) + ".exists(x, x in [x])"},
	{name: "nested lists as the result", text: "dyn([[1]]" + strings.Repeat(".map(x,[x,x])", 16) + ")"},
	{name: "nested lists as an index", text: "[[1]]" + strings.Repeat(".map(x,[x,x])", 15) + ".exists(x, output[x] == 1)"},
	{name: "doubled text", text: "['" + strings.Repeat("a", 50) + "']" + strings.Repeat(".map(x,x+x)", 15) + ".exists(x, x == x)"},
	{name: "doubled bytes", text: "[b'" + strings.Repeat("a", 50) + "']" + strings.Repeat(".map(x,x+x)", 15) + ".exists(x, x == x)"},
	{name: "strings that grow with replace", text: "['ab']" + strings.Repeat(".map(x,x.replace('',x))", 12) + ".exists(x, x == x)"},
	{name: "strings that grow with join", text: "['" + strings.Repeat("a,", 50) + "']" + strings.Repeat(".map(x,x.split('').join(x))", 6) + ".exists(x, x == x)"},
	{name: "search at each position", text: "['" + strings.Repeat("a", 1000) + "']" + strings.Repeat(".map(x,x+x)", 5) + ".exists(x, x.indexOf(x+'b') == x.lastIndexOf(x.substring(9)+'b'))"},
	{name: "loops over the result of other loops", text: "[[1]]" + strings.Repeat(".map(x,[x,x])", 160) + ".exists(x, x == x)", fault: "161 loops"},
	{name: "lists in lists", text: strings.Repeat("[", 200) + strings.Repeat("]", 200) + " == 1", fault: "200 lists"},
	{name: "long regular expression", text: "'" + strings.Repeat("a", 500) + "'.matches('" + strings.Repeat("(a?){1000}", 300) + "$')"},
	{name: "nested repeats", text: "'" + strings.Repeat("a", 500) + "'.matches('(((a{0,10}){0,10}){0,10})*$')"},
	{name: "loops in loops", text: "output.l.all(x, output.l.all(y, output.l.all(z, x + y + z >= 0.0)))", passes: true},
	{name: "loops without calls", text: "output.l.filter(x, output.l.filter(y, output.l.filter(z, false) == []) == []) == []", passes: true},
	{name: "index in a loop", text: "output.l.all(x, output.l.all(y, output.l.all(z, output.l[0] == 1.0)))", passes: true},
	{name: "conditional operator in a loop", text: "output.l.all(x, output.l.all(y, output.l.all(z, true ? true : output.l)))", passes: true},
}

func TestCostIsCountedBeforeTheWork(t *testing.T) {
	const limit = 30_000
	list := `{"l":[` + strings.Repeat("1,", 100) + `1]}`
	for _, b := range costlyExpressions {
		t.Run(b.name, func(t *testing.T) {
			v := newEvaluator(t).Evaluate(b.text, []byte(list), nil, limit)
			if b.fault != "" {
				if v.Fault != expression.FaultBroken || !strings.Contains(v.Text, b.fault) {
					t.Errorf("%.80s: %+v, want a fault with %q", b.text, v, b.fault)
				}
				return
			}
			if v.Fault != expression.FaultCostly {
				t.Errorf("%.80s: got %+v, want FaultCostly", b.text, v)
			}
			if err := newEvaluator(t).Check(b.text); (err == nil) != b.passes {
				t.Errorf("%.80s: Check returned %v", b.text, err)
			}
		})
	}
}

// The type of each of these maps contains the type of the previous map twice. The types of twelve
// such maps can fill the memory of a node.
func TestMapsWithComputedKeysAreLimited(t *testing.T) {
	e := newEvaluator(t)
	for name, step := range map[string]string{"keys and values": ".map(x, {x: x})", "keys alone": ".map(x, {x: 1})", "one key of two": ".map(x, {'a': x, string(x): x})"} {
		if err := e.Check("[1]" + strings.Repeat(step, 5) + " == []"); err == nil || !strings.Contains(err.Error(), "it has 5 maps with computed keys, but the limit is 4") {
			t.Errorf("%s: got error %v, want an error about the limit for maps with computed keys", name, err)
		}
	}
	if err := e.Check("[1]" + strings.Repeat(".map(x, {'a': x, 'b': x})", 6) + " == []"); err != nil {
		t.Errorf("got error %v for maps with constant keys, want none", err)
	}
	v := e.Evaluate("input.users.map(u, {u.name: u.age}) == [{'ann': 7.0}]", nil, &expression.Event{Payload: []byte(`{"users":[{"name":"ann","age":7}]}`)}, expression.MaxSteps)
	if !v.Holds {
		t.Errorf("got %+v for a map with a computed key, want true", v)
	}
}

// BenchmarkTypes measures the type check of the costliest expression that is allowed.
func BenchmarkTypes(b *testing.B) {
	text := "[1]" + strings.Repeat(".map(x, {x: x})", 4) + strings.Repeat(".map(x, [[x]])", 12) + " == []"
	for b.Loop() {
		if err := newEvaluator(b).Check(text); err != nil {
			b.Fatal(err)
		}
	}
}

func TestFaultTextsAreShort(t *testing.T) {
	e := newEvaluator(t)
	long := `{"s":"` + strings.Repeat("é", 100_000) + `"}`
	for _, text := range []string{
		"dyn([[1]]" + strings.Repeat(".map(x,[x,x])", 12) + ")", "output.s", "output[output.s]", "int(output.s) == 1",
		"timestamp(output.s) == timestamp(output.s)", "'a'.matches(output.s + '(')",
	} {
		v := e.Evaluate(text, []byte(long), nil, expression.MaxSteps)
		if v.Fault != expression.FaultBroken || v.Text == "" || len(v.Text) > expression.MaxText || !utf8.ValidString(v.Text) {
			t.Errorf("%.60s: got fault %d with %d bytes: %.80q, want a fault with a short and valid text", text, v.Fault, len(v.Text), v.Text)
		}
	}
}

// drawExpression draws an expression with the given depth. Its loops can use the results of other
// loops.
func drawExpression(t *rapid.T, depth int, vars []string) string {
	if depth == 0 {
		return rapid.SampledFrom(append([]string{"1", "'ab'", "[1]", "{'a':1}", "true", "output.l", "output.m", "output.s", "[]"}, vars...)).Draw(t, "leaf")
	}
	a := drawExpression(t, depth-1, vars)
	b := func() string { return drawExpression(t, depth-1, vars) }
	inner := func() string { return drawExpression(t, depth-1, append(vars, "x")) }
	switch rapid.IntRange(0, 11).Draw(t, "kind") {
	case 0:
		return "(" + a + " + " + b() + ")"
	case 1:
		return "(dyn(" + a + ") == dyn(" + b() + "))"
	case 2:
		return "[" + a + ", " + b() + "]"
	case 3:
		return "{'k': " + a + ", 'l': " + b() + "}"
	case 4:
		return "dyn([" + a + "]).map(x, " + inner() + ")"
	case 5:
		return "dyn(" + a + ").map(x, [x, " + inner() + "])"
	case 6:
		return "dyn(" + a + ").filter(x, " + inner() + " != x)"
	case 7:
		return "dyn(" + a + ").exists(x, dyn(" + inner() + ") == x)"
	case 8:
		return "(dyn(" + a + ") in dyn(" + b() + "))"
	case 9:
		return "(dyn(" + a + ") == 1 ? " + a + " : " + b() + ")"
	case 10:
		return "dyn(" + a + ").size()"
	}
	return "dyn(" + a + ")[" + b() + "]"
}

// An evaluation must never do more work than it has counted. Cheap expressions must have the same
// result as in the CEL library without a meter.
func TestRandomExpressionsStayWithinTheirSteps(t *testing.T) {
	const output = `{"l":[1,2,[3,4]],"m":{"a":1,"b":[1]},"s":"text"}`
	env, err := cel.NewEnv(cel.Variable("output", cel.DynType))
	if err != nil {
		t.Fatal(err)
	}
	value := map[string]any{"l": []any{1.0, 2.0, []any{3.0, 4.0}}, "m": map[string]any{"a": 1.0, "b": []any{1.0}}, "s": "text"}
	compared := 0
	testkit.Check(t, func(t *rapid.T) {
		text := "dyn(" + drawExpression(t, rapid.IntRange(1, 4).Draw(t, "depth"), nil) + ") == dyn(" + drawExpression(t, 2, nil) + ")"
		ast, issues := env.Compile(text)
		if issues.Err() != nil || len(text) > expression.MaxLength {
			t.Skip("no expression")
		}
		const steps = 5000
		e, err := expression.NewFor(expression.Conditions)
		if err != nil {
			t.Fatal(err)
		}
		calls := 0
		e.YieldTo(func() bool { calls++; return true })
		v := e.Evaluate(text, []byte(output), nil, steps)
		if calls > maxYields(steps) {
			t.Fatalf("%s: the yield function was called %d times in %d steps", text, calls, steps)
		}
		if v.Fault == expression.FaultCostly {
			return
		}
		p, err := env.Program(ast)
		if err != nil {
			t.Fatal(err)
		}
		got, _, err := p.Eval(map[string]any{"output": value})
		if (err != nil) != (v.Fault == expression.FaultBroken) || (err == nil && got.Value() != v.Holds) {
			t.Fatalf("%s: got %+v, but %v and error %v without a meter", text, v, got, err)
		}
		compared++
	})
	if compared == 0 {
		t.Error("no expression was cheap enough for a comparison")
	}
}

// The steps must depend on the size of the values that the expression reads.
func TestStepsGrowWithSizeOfValues(t *testing.T) {
	const n = 1000
	list := []byte(`{"l":[` + strings.Repeat("1,", n-1) + `1],"s":"` + strings.Repeat("x", 32*n) + `"}`)
	for _, text := range []string{
		"output.l == output.l", "output.l != output.l", "2 in output.l", "(output.l + []).size() == 0", "output.l.filter(x, false) == []",
		"[output.l].size() == 0", "output.s == output.s", "output.s.contains('y')", "output.s.size() == 1", "output.s + 'x' == 'x'", "output.s.matches('y')", "output.s.trim() == ''", "output.s.lowerAscii() == ''",
		"output.s.split('x').size() == 0", "output.s.indexOf('yy') == 0", "output.s.replace('x', 'y') == ''",
	} {
		e := newEvaluator(t)
		e.Evaluate(text, list, nil, expression.MaxSteps) // the next call then needs no steps to compile the expression and decode the values
		if v := e.Evaluate(text, list, nil, expression.MaxSteps); v.Fault != 0 || v.Steps < n {
			t.Errorf("%s: %+v, want at least %d steps", text, v, n)
		}
	}
}

func FuzzExpression(f *testing.F) {
	for _, b := range costlyExpressions {
		f.Add(b.text, `{"l":[1,2],"s":"text"}`)
	}
	for _, text := range badinput.Texts() {
		f.Add("output.s.split(',').join('"+text.Value+"').trim() == event_key", text.Value)
	}
	f.Fuzz(func(t *testing.T, text, output string) {
		const steps = 5000
		e, calls := newEvaluator(t), 0
		e.YieldTo(func() bool { calls++; return true })
		v := e.Evaluate(text, []byte(output), &expression.Event{Key: "e", Payload: []byte(output), Metadata: []byte(output)}, steps)
		if calls > maxYields(steps) || len(v.Text) > expression.MaxText || !utf8.ValidString(v.Text) || (v.Fault != 0) != (v.Text != "") {
			t.Errorf("%q of %q: got %+[4]v after %[3]d calls", text, output, calls, v)
		}
		_ = e.Check(text)
	})
}

// maxYields returns how often an evaluation within its limit can yield: every 256 steps, and before it compiles the
// expression and decodes each of the four values.
func maxYields(steps int) int { return steps/256 + 5 }
