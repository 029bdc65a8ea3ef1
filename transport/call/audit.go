package call

import (
	"context"
	"strings"

	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
)

// tokenPrefix is the beginning of a caller's name in the audit log if the caller used a token. The id of the token
// follows.
const tokenPrefix = "token "

// TokenActor returns the name under which the audit log records the holder of a token.
func TokenActor(tokenID string) string { return tokenPrefix + tokenID }

// CallerActor returns the name under which the audit log records the caller.
func CallerActor(ctx context.Context) string {
	if c, ok := auth.FromContext(ctx); ok && c.TokenID != "" {
		return TokenActor(c.TokenID)
	}
	return "operator"
}

// ActorTokenID returns the token id that a caller's name in the audit log contains. The name can have the form of
// [TokenActor] or of [DisplayActor]. ActorTokenID returns other names unchanged.
func ActorTokenID(actor string) string {
	id, ok := strings.CutPrefix(actor, tokenPrefix)
	if ok {
		id, _, _ = strings.Cut(id, " ")
	}
	return id
}

// DisplayActor returns a caller's name from the audit log in the form that people see. If the caller used a token of
// the tenant t that has a name, DisplayActor appends the name of the token.
func DisplayActor(v state.View, t state.TenantID, actor string) string {
	if id, ok := strings.CutPrefix(actor, tokenPrefix); ok {
		if token, ok := v.Token(t, id); ok && token.Name != "" {
			return actor + " (" + token.Name + ")"
		}
	}
	return actor
}

// ActorName returns a short name for an actor. If the actor is a token of the tenant t and has a name, it returns only
// this name.
func ActorName(v state.View, t state.TenantID, actor string) string {
	if id, ok := strings.CutPrefix(actor, tokenPrefix); ok {
		if token, ok := v.Token(t, id); ok && token.Name != "" {
			return token.Name
		}
	}
	return actor
}

// AuditLog returns up to limit entries of a tenant's audit log, newest first, in a readable form: ids of tokens are
// followed by their names, and Reason is always a text. A limit of 0 means all entries.
func AuditLog(v state.View, tenant state.TenantID, limit int) []state.Audit {
	kept := v.Audits(tenant, limit)
	out := make([]state.Audit, len(kept))
	names := newTokenNameFinder(v, tenant)
	for i, a := range kept {
		act := *a
		act.Actor, act.Reason = DisplayActor(v, tenant, a.Actor), say.AuditReason(a.Reason, a.Why)
		if strings.HasPrefix(a.Action, "token ") {
			if name := names(a.Target); name != "" {
				act.Target += " (" + name + ")"
			}
		}
		if a.Action == "token create" { // the reason of this entry is the role and the lifetime of the new token, so show it as the new value
			act.To, act.Reason = act.Reason, ""
		}
		out[i] = act
	}
	return out
}

// newTokenNameFinder returns a function that finds the name of a token by its id. The first tenant can create and
// revoke tokens of all tenants, so its audit log can contain ids of their tokens. The function reads the tokens of
// other tenants only once, and only if it needs them.
func newTokenNameFinder(v state.View, tenant state.TenantID) func(id string) string {
	t, ok := v.Tenant(tenant)
	var others map[string]string
	return func(id string) string {
		if own, found := v.Token(tenant, id); found {
			return own.Name
		}
		if !ok || !t.First() {
			return ""
		}
		if others == nil {
			others = map[string]string{}
			for _, x := range v.Tokens("") {
				others[x.ID] = x.Name
			}
		}
		return others[id]
	}
}
