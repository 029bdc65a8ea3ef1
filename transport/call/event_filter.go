package call

import (
	"context"
	"errors"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// CheckExpression checks that text is a valid expression. The scope determines which variables the expression can use.
// If the expression is invalid, the error shows the example as a hint. Compiling is expensive work, so the error can also
// come from [cpubudget.Yield].
func CheckExpression(ctx context.Context, field, text string, scope expression.Scope, example string) error {
	if text == "" {
		return input.Invalid(field, "", "must not be empty", example)
	}
	if err := cpubudget.Yield(ctx); err != nil {
		return err
	}
	e, err := expression.NewFor(scope)
	if err != nil {
		return err
	}
	if err := e.Check(text); err != nil {
		return input.InvalidBecause(field, text, err, example)
	}
	return nil
}

// CheckNumberExpression checks that text is a valid expression whose result is a number. Its errors quote the text as
// the caller wrote it.
func CheckNumberExpression(ctx context.Context, field, text, example string) error {
	if err := CheckExpression(ctx, field, text, expression.Keys, example); errors.Is(err, expression.ErrSyntax) || errors.Is(err, expression.ErrUnsupported) {
		return err
	}
	err := CheckExpression(ctx, field, definition.NumberText(text), expression.Keys, example)
	if wrong, ok := errors.AsType[*input.Error](err); ok {
		return input.InvalidBecause(field, text, wrong.Cause, wrong.Hint)
	}
	return err
}

// CheckFilter checks the fields of an event filter, and returns its payload as a JSON object. Errors contain prefix
// before the names of fields.
func CheckFilter(ctx context.Context, prefix, scope, text string, payload []byte) ([]byte, error) {
	if err := input.Name(prefix+"scope", scope); err != nil {
		return nil, err
	}
	if err := CheckExpression(ctx, prefix+"expression", text, expression.Filters, "for example input.amount > 100; use true to accept all events of the scope"); err != nil {
		return nil, err
	}
	return input.Object(prefix+"payload", payload)
}

// PutFilter changes the filter with the given id, or creates a filter if there is no id. It returns the filter.
func (d *Cluster) PutFilter(ctx context.Context, t state.TenantID, c *limpetv1.PutFilter) (*state.Filter, error) {
	c.TenantId = string(t)
	if c.GetFilterId() == "" {
		id, err := NewID()
		if err != nil {
			return nil, err
		}
		c.FilterId = id
	}
	res, err := d.Propose(ctx, "set a filter of workflow "+c.GetWorkflow(), &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: c}})
	if err != nil {
		return nil, err
	}
	return d.Filter(ctx, t, res.IDs[0]) // use the id in the result, because a repeated call gets the id of the first one
}

// Filter returns a filter of the tenant.
func (d *Cluster) Filter(ctx context.Context, t state.TenantID, id string) (*state.Filter, error) {
	_, x, ok, err := Find(ctx, d, func(v state.View) (*state.Filter, bool) {
		x, ok := v.Filter(state.FilterID(id))
		return x, ok && x.Tenant == t
	})
	if err == nil && !ok {
		err = refusal.New(fsm.CodeNotFound, "id", id, cause.Because(cause.FilterUnknown))
	}
	if err != nil {
		return nil, err
	}
	return x, nil
}

// DeleteFilter deletes an event filter. It returns an error if the tenant has none with this ID.
func (d *Cluster) DeleteFilter(ctx context.Context, t state.TenantID, actor, id string) error {
	_, err := d.Propose(ctx, "delete a filter", &limpetv1.Command{Kind: &limpetv1.Command_DeleteFilter{
		DeleteFilter: &limpetv1.DeleteFilter{TenantId: string(t), FilterId: id, Actor: actor},
	}})
	return err
}
