package expression_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/expr/expression"
)

// The cases cover each combination of numbers from JSON and numbers in expressions.
func TestWholeNumbersAreNotRounded(t *testing.T) {
	const input = `{
		"id": 1791234567890123456, "next": 1791234567890123457, "unsigned": 18446744073709551615, "below": 18446744073709551614,
		"long": 1234567890123456789012345, "longer": 1234567890123456789012346, "negative": -9223372036854775808,
		"n": 7, "two": 2, "one": 1.0, "thousand": 1e3, "odd": 12.50e1, "half": 0.5, "zero": 0, "million": 1234567, "ids": [1791234567890123456, 2.0],
		"huge": 1e300, "google": 1e30, "text": "7"
	}`
	for _, c := range []struct{ text, fault string }{
		{"input.id != input.next", ""},
		{"input.id < input.next && input.next > input.id", ""},
		{"input.id == 1791234567890123456 && input.id != 1791234567890123457", ""},
		{"string(input.id) == '1791234567890123456'", ""},
		{"input.unsigned != input.below && input.unsigned > input.below && input.below < input.unsigned", ""},
		{"string(input.unsigned) == '18446744073709551615'", ""},
		{"input.long != input.longer && input.long < input.longer && input.long == input.long", ""},
		{"string(input.long) == '1234567890123456789012345'", ""},
		{"input.long > 5 && 5 < input.long && input.long > 0.5 && 0.5 < input.long && input.long != 5 && 5 != input.long", ""},
		{"input.long - 1 > 1e24 && 1.0 + input.long > 1e24 && -input.long < 0", ""},
		{"string(input.negative) == '-9223372036854775808'", ""},
		{"input.id in input.ids && !(input.next in input.ids) && 2 in input.ids && 2.0 in input.ids", ""},
		{"string(input.million) == '1234567'", ""},
		{"string(input.one) == '1' && string(input.thousand) == '1000' && string(input.odd) == '125' && string(input.half) == '0.5'", ""},
		{"string(input.google) == '1' + '000000000000000000000000000000' && input.huge > input.google", ""},
		{"input.n + 1 < 9 && 1 + input.n == 8 && input.n - 1 == 6 && input.n * 2 == 14", ""},
		{"input.n % 2 == 1 && input.one % 2 == 1 && input.thousand % 7 == 6", ""},
		{"input.n * 1.5 == 10.5 && 1.5 * input.n == 10.5 && input.n + 0.5 == 7.5 && 0.5 - input.n == -6.5 && input.n / 2.0 == 3.5", ""},
		{"input.half * 2 == 1 && input.half + 1 == 1.5 && 1 - input.half == 0.5 && 1 / input.half == 2", ""},
		{"input.two * 1.5 == 3 && 3 == input.two * 1.5 && input.two * 1.5 != 4 && input.half * 2.0 == 1 && input.n + 0.5 != 7", ""},
		{"size(input.ids) * 1.5 == 3 && 3 == 3.0 && 1.5 != 1 && input.two * 1.5 in [3, 4] && !(input.two * 1.5 in [4])", ""},
		{"(input.n > 5 ? 1 : 1.5) == 1 && (input.n > 9 ? 1 : 1.5) * 2 == 3 && int(input.n) == double(input.n)", ""},
		{"input.ids.exists(x, x * 1.5 == 3) && [1, 2].exists(x, x * 1.5 == 3) && {'a': input.two}.a * 1.5 == 3", ""},
		{"input.n > 6.5 && input.half < 1 && input.n == 7.0 && input.one == 1 && 1 == input.one", ""},
		{"(input.n + 1) * 1.5 > 11.9 && size(input.ids) * 1.5 > 2 && size(input.ids) > 1.5", ""},
		{"input.n / 2 == 3", ""},
		{"input.ids[input.one] == 2 && input.ids[1] == 2", ""},
		{"int(input.n) == 7 && double(input.n) == 7.0 && int(input.half) == 0 && int(input.text) == input.n", ""},
		// In the following expressions, numbers from JSON behave like doubles; see findOperatorsOnJSON.
		{"input.n / input.two == 3.5 && input.two / input.n < 0.3 && (input.n + input.two) / input.two == 4.5", ""},
		{"input.n * input.two / (input.two * input.two) == 3.5", ""},
		{"input.n / input.zero > 1000.0", ""},
		{"input.id * input.id > 1e30 && input.id + input.id + input.id + input.id + input.id + input.id > 1e18", ""},
		{"type(input.n) == double && double == type(input.n) && type(input.half) == double && type(input.n) == int && type(input.text) != double", ""},
		{"input.ids.map(x, x * 2.0)[1] == 4.0", ""},
		// The following expressions are invalid.
		{"input.half % 2 == 0", "no such overload"},
		{"input.n / 0 == 1", "division by zero"},
		{"input.text + 1 == 8", "no such overload"},
		{"input.two * 1.5 == 'three'", "no matching overload"},
		{"size(input.ids) == 'two'", "no matching overload"},
		{"input.n + 1", "the result is a number, but must be true or false"},
		{"input.n ? true : false", "no such overload"},
	} {
		v := newEvaluator(t).Evaluate(c.text, nil, &expression.Event{Payload: []byte(input)}, expression.MaxSteps)
		if v.Holds != (c.fault == "") || (v.Fault != 0) != (c.fault != "") || !strings.Contains(v.Text, c.fault) {
			t.Errorf("%s: %+v, want a fault with %q, or true", c.text, v, c.fault)
		}
	}
}

// An integer and a decimal can be compared in the expressions of every feature.
func TestNumbersAreComparedInEveryScope(t *testing.T) {
	const compare = "input.n * 1.5 == 3"
	for scope, text := range map[expression.Scope]string{
		expression.Conditions: compare, expression.Filters: compare, expression.Keys: "string(" + compare + ")", expression.Webhooks: compare + " ? 'true' : 'false'",
	} {
		e, err := expression.NewFor(scope)
		if err != nil {
			t.Fatal(err)
		}
		v := e.Evaluate(text, nil, &expression.Event{Payload: []byte(`{"n":2}`)}, expression.MaxSteps)
		if err := e.Check(text); err != nil || (!v.Holds && v.Key != "true") {
			t.Errorf("scope %d: %+v, %v", scope, v, err)
		}
	}
}

func TestEarlierKey(t *testing.T) {
	e, err := expression.NewFor(expression.Keys)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ text, input, key, earlier string }{
		{"'order:' + string(input.id)", `{"id":1234567}`, "order:1234567", "order:1.234567e+06"},
		{"'order:' + string(input.id)", `{"id":123456}`, "order:123456", ""},
		{"'order:' + input.name", `{"id":1234567,"name":"a"}`, "order:a", ""},
		{"string(input.id)", `{"id":1791234567890123456}`, "1791234567890123456", ""}, // the earlier release rounded this id, so its key was wrong
		{"string(input.id) + string(input.l[0].n)", `{"id":1791234567890123456,"l":[{"n":-1000000}]}`, "1791234567890123456-1000000", "1791234567890123456-1e+06"},
	} {
		event := &expression.Event{Payload: []byte(c.input)}
		v := e.Evaluate(c.text, nil, event, expression.MaxSteps)
		if earlier := e.EarlierKey(c.text, v.Key, event, expression.MaxSteps); v.Key != c.key || earlier != c.earlier {
			t.Errorf("%s of %s: got keys %q and %q, want %q and %q (%s)", c.text, c.input, v.Key, earlier, c.key, c.earlier, v.Text)
		}
	}
}
