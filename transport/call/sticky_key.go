package call

import (
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// ParseKeyName parses the name of a sticky key, such as "chat/17". The key itself can contain further slashes.
func ParseKeyName(field string, tenant state.TenantID, name string) (state.KeyID, error) {
	space, key, ok := strings.Cut(name, "/")
	if !ok || space == "" || definition.CheckStickyKey(key) != nil {
		return "", input.Invalid(field, name, "must be a class or a space of sticky keys, a slash, and a key of 1 to "+strconv.Itoa(definition.MaxStickyKeyBytes)+" bytes", "for example chat/17")
	}
	if why := definition.CheckKeySpace(space); why != nil {
		return "", refusal.New(fsm.CodeInvalid, field, space, *why)
	}
	return state.NewKeyID(tenant, space, key), nil
}

// StuckKey is the state of a closing key whose free run keeps failing.
const StuckKey = "stuck"

// BindingState returns "idle", "busy", "closing" or [StuckKey].
func BindingState(b *state.Binding) string {
	switch {
	case b.Phase == state.BindingStuck:
		return StuckKey
	case b.End != 0:
		return "closing"
	case b.Phase == state.BindingIdle:
		return "idle"
	}
	return "busy"
}

// TrafficInfo returns nil unless a node has reported requests at the ports of the key.
func TrafficInfo(v state.View, b *state.Binding) *limpetv1.TrafficInfo {
	if b.Traffic == nil {
		return nil
	}
	left, isLeaving := fsm.GraceLeft(v, b)
	return &limpetv1.TrafficInfo{Active: b.Traffic.IsActive(), Leaving: isLeaving, GraceSeconds: left.Seconds()}
}

// IsKeyLimit reports whether a concurrency limit declares the sticky key of its workflow.
func IsKeyLimit(l *limpetv1.Concurrency) bool {
	return strings.HasPrefix(l.GetName(), limpetv1.StickyKeyPrefix)
}
