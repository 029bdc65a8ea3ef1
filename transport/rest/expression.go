package rest

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// expressionRequest contains an expression, and the values to evaluate it with.
type expressionRequest struct {
	Expression string          `json:"expression"`
	Input      json.RawMessage `json:"input"`
	Payload    json.RawMessage `json:"filterPayload"`
	Extra      json.RawMessage `json:"additionalMetadata"`
}

// expressionAnswer contains the result of an expression. SDKs accept only true or false as the output. If the expression
// computes a key, Text contains the key, and Output is false if the key is empty.
type expressionAnswer struct {
	Status string  `json:"status"`
	Output *bool   `json:"output,omitempty"`
	Text   *string `json:"text,omitempty"`
	Error  string  `json:"error,omitempty"`
}

// debugExpression evaluates an expression with sample values. Expressions of filters are true or false. Others compute
// a key or a number for limits, idempotency keys and batches. If the expression is wrong, the call succeeds and its
// answer describes the mistake.
func (s *server) debugExpression(r *http.Request, _ state.TenantID) (any, error) {
	var in expressionRequest
	err := s.decodeStrict(r, &in)
	if err != nil {
		return nil, err
	}
	about := &expression.Event{}
	for _, x := range []struct {
		name string
		from json.RawMessage
		to   *[]byte
	}{{"input", in.Input, &about.Payload}, {"filterPayload", in.Payload, &about.Filter}, {"additionalMetadata", in.Extra, &about.Metadata}} {
		if *x.to, err = input.Object(x.name, x.from); err != nil {
			return nil, err
		}
	}
	got, wrong, err := evaluateExpression(r.Context(), in.Expression, expression.Filters, about)
	if err != nil {
		return nil, err
	}
	if wrong == "" {
		return expressionAnswer{Status: "SUCCESS", Output: &got.Holds}, nil
	}
	for _, text := range []string{in.Expression, definition.NumberText(in.Expression)} {
		got, notKey, err := evaluateExpression(r.Context(), text, expression.Keys, about)
		if err != nil {
			return nil, err
		}
		if notKey == "" {
			return expressionAnswer{Status: "SUCCESS", Output: new(got.Key != ""), Text: &got.Key}, nil
		}
	}
	return expressionAnswer{Status: "ERROR", Error: wrong}, nil
}

// evaluateExpression evaluates an expression with the variables of the given scope. If the expression is invalid or fails,
// wrong describes the mistake. err is an error of the call itself.
func evaluateExpression(ctx context.Context, text string, scope expression.Scope, about *expression.Event) (got expression.Result, wrong string, err error) {
	const steps = 100_000
	err = call.CheckExpression(ctx, "expression", text, scope, "")
	if invalid, ok := errors.AsType[*input.Error](err); ok {
		return got, invalid.Error(), nil
	}
	if err != nil {
		return got, "", err
	}
	eval, err := expression.NewFor(scope)
	if err != nil {
		return got, "", err
	}
	yield := func() error { return cpubudget.Yield(ctx) }
	got, err = eval.EvaluateYielding(yield, text, about, steps+len(about.Payload)+len(about.Metadata)+len(about.Filter))
	return got, got.Text, err
}
