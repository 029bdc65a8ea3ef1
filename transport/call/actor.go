package call

import (
	"context"
	"strings"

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
