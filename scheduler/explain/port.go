package explain

import (
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file has the parts of explanations that concern the requests at the ports of keys.

// trafficFacts describes how the requests at its ports affect a key. It returns nil for a key without traffic.
func trafficFacts(v state.View, b *state.Binding) []string {
	if b.Traffic == nil {
		return nil
	}
	var nodes []string
	for _, n := range b.Traffic.Nodes {
		if n.Node != "" {
			nodes = append(nodes, string(n.Node))
		}
	}
	if len(nodes) == 0 {
		return []string{"it was just loaded for a request at its ports"}
	}
	slices.Sort(nodes)
	place := "at its ports (through " + strings.Join(nodes, ", ") + ")"
	switch left, isLeaving := fsm.GraceLeft(v, b); {
	case isLeaving:
		return []string{"open requests " + place + " must end first; they are cut in " + roundedText(left)}
	case b.Traffic.IsActive():
		return []string{"requests " + place + " keep it busy"}
	}
	return []string{"open requests " + place + " are silent, so they don't keep it busy"}
}
