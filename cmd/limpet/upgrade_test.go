package main

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/cluster/levels"
)

func TestNextUpgradeStep(t *testing.T) {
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
		want    string
	}{
		{"none is under way", []levels.Server{node("a", "1", 4), node("b", "1", 4)}, "", "none; no upgrade"},
		{"one node is down", []levels.Server{node("a", "1", 4), down(node("b", "1", 4))}, "b", "none; no upgrade"},
		{"one has been upgraded", []levels.Server{node("a", "2", 5), node("b", "1", 4), node("c", "1", 4)}, "b c", "upgrade b and c; until then, you can downgrade every node"},
		{"the last one is down", []levels.Server{node("a", "2", 5), down(node("b", "1", 4))}, "b", "start b with the new version, or remove it with `limpet cluster remove`"},
		{"all have been upgraded", []levels.Server{node("a", "2", 5), node("b", "2", 5)}, "", "none; level 5 starts when all nodes have supported it for 10s"},
		{"the same rules in two versions", []levels.Server{node("a", "2", 4), node("b", "1", 4)}, "", "upgrade the other nodes too"},
	} {
		u := newUpgradeStatus(4, c.servers)
		if strings.Join(u.Behind, " ") != c.behind || !strings.Contains(u.Next, c.want) {
			t.Errorf("%s: delayed by %q, next step: %s", c.name, u.Behind, u.Next)
		}
	}
}
