package main

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestNextUpgradeStep(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	node := func(name, version string, knows int) levels.Server {
		return levels.Server{Name: name, Version: version, Level: knows, IsAlive: true}
	}
	down := func(s levels.Server) levels.Server {
		s.IsAlive = false
		return s
	}
	for _, c := range []struct {
		name    string
		servers []levels.Server
		behind  string
	}{
		{"none is under way", []levels.Server{node("a", "1", 4), node("b", "1", 4)}, ""},
		{"one node is down", []levels.Server{node("a", "1", 4), down(node("b", "1", 4))}, "b"},
		{"one has been upgraded", []levels.Server{node("a", "2", 5), node("b", "1", 4), node("c", "1", 4)}, "b c"},
		{"the last one is down", []levels.Server{node("a", "2", 5), down(node("b", "1", 4))}, "b"},
		{"all have been upgraded", []levels.Server{node("a", "2", 5), node("b", "2", 5)}, ""},
		{"the same rules in two versions", []levels.Server{node("a", "2", 4), node("b", "1", 4)}, ""},
	} {
		u := newUpgradeStatus(4, c.servers)
		checkWording(c.name, u.Next)
		if strings.Join(u.Behind, " ") != c.behind {
			t.Errorf("%s: delayed by %q, next step: %s", c.name, u.Behind, u.Next)
		}
	}
}
