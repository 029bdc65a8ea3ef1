package admin

import (
	"context"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

func hasKeySettings(r *limpetv1.SetWorkflowPolicyRequest) bool {
	return r.Key != nil || r.KeySpace != nil || r.KeyStrategy != nil || r.KeyTtl != nil
}

// parseKeySettings checks and converts the settings for sticky keys in a request. Empty settings return to the default.
func parseKeySettings(ctx context.Context, r *limpetv1.SetWorkflowPolicyRequest) (*limpetv1.StickyKeySettings, error) {
	out := &limpetv1.StickyKeySettings{Expression: r.Key, Space: r.KeySpace}
	if r.GetKey() != "" {
		if err := call.CheckExpression(ctx, "key", r.GetKey(), expression.Keys, "for example input.chat"); err != nil {
			return nil, err
		}
	}
	if why := definition.CheckKeySpace(r.GetKeySpace()); r.GetKeySpace() != "" && why != nil {
		return nil, refusal.New(fsm.CodeInvalid, "key_space", r.GetKeySpace(), *why)
	}
	if r.KeyStrategy != nil {
		switch strings.ToLower(r.GetKeyStrategy()) {
		case "":
			out.Strategy = new(limpetv1.Strategy)
		case "hard":
			out.Strategy = new(limpetv1.Strategy_STRATEGY_HARD)
		case "soft":
			out.Strategy = new(limpetv1.Strategy_STRATEGY_SOFT)
		default:
			return nil, input.Invalid("key_strategy", r.GetKeyStrategy(), "must be hard or soft", "leave it empty for the default")
		}
	}
	if r.KeyTtl != nil {
		ttl, err := input.Duration("key_ttl", r.GetKeyTtl())
		if err != nil {
			return nil, err
		}
		if r.GetKeyTtl() != "" && definition.CheckKeyTime("", ttl, definition.MaxKeyIdle) != nil {
			return nil, input.Invalid("key_ttl", r.GetKeyTtl(), "must be from 1s to 7d", "leave it empty for the default")
		}
		out.Ttl = new(int64(ttl))
	}
	return out, nil
}

// workflowKey returns the settings for the sticky keys of new runs. It returns nil if neither the code of the workflow nor
// an operator has a setting.
func workflowKey(w *state.Workflow, latest *state.Version) *limpetv1.WorkflowKey {
	if w.Key == (state.KeyRule{}) && latest.KeyExpression == "" {
		return nil
	}
	rule := w.KeyRule(latest)
	out := &limpetv1.WorkflowKey{Expression: rule.Expression, Space: rule.Space, Declared: latest.KeyExpression != "", Strategy: rule.Strategy.String()}
	if rule.TTL != 0 {
		out.Ttl = say.Duration(rule.TTL)
	}
	return out
}
