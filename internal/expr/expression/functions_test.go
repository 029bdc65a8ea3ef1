package expression_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/expr/expression"
)

func TestScopes(t *testing.T) {
	event := &expression.Event{
		ID: "e1", Key: "user:new", Payload: []byte(`{"id":"a","n":3}`), Metadata: []byte(`{"m":"b"}`), Filter: []byte(`{"id":"a"}`),
	}
	for _, c := range []struct {
		scope expression.Scope
		text  string
		holds bool
		key   string
		fault string
	}{
		{scope: expression.Filters, text: "input.id == payload.id && event_key.startsWith('user:') && event_id == 'e1'", holds: true},
		{scope: expression.Filters, text: "input.id", fault: "must be true or false"},
		{scope: expression.Filters, text: "input.nothing == 1", fault: "no such key"},
		{scope: expression.Filters, text: "output.id == 'a'", fault: "undeclared reference"},
		{scope: expression.Keys, text: "'order:' + input.id + additional_metadata.m.upperAscii()", key: "order:aB"},
		{scope: expression.Keys, text: "string(input.n)", key: "3"},
		{scope: expression.Keys, text: "checksum(input.id)", key: "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb"},
		{scope: expression.Keys, text: "checksum(input.n)", fault: "no such overload"},
		{scope: expression.Keys, text: "input.n", fault: "the result is an int, but must be a string"},
		{scope: expression.Keys, text: "input.id == 'a'", fault: "the result is a bool, but must be a string"},
		{scope: expression.Keys, text: "event_key", fault: "undeclared reference"},
		{scope: expression.Webhooks, text: "'hook:' + input.id + headers['m']", key: "hook:ab"},
		{scope: expression.Webhooks, text: "input.id == 'a'", fault: "the result is a bool, but must be a string"},
		{scope: expression.Webhooks, text: "additional_metadata.m", fault: "undeclared reference"},
		{scope: expression.Keys, text: "headers.m", fault: "undeclared reference"},
		{scope: expression.Conditions, text: "event_id == ''", fault: "undeclared reference"},
	} {
		e, err := expression.NewFor(c.scope)
		if err != nil {
			t.Fatal(err)
		}
		v := e.Evaluate(c.text, nil, event, expression.MaxSteps)
		if v.Holds != c.holds || v.Key != c.key || (v.Fault != 0) != (c.fault != "") || !strings.Contains(v.Text, c.fault) {
			t.Errorf("%s: got %+v, want %t, %q, or a fault with %q", c.text, v, c.holds, c.key, c.fault)
		}
	}
}
