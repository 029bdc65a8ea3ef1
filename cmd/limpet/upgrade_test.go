package main

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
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

func TestUpgradeWaitsForRoomForTwiceTheStoredState(t *testing.T) {
	for name, c := range map[string]struct {
		level      int
		free, size uint64
		isDelayed  bool
	}{
		"enough room":     {8, 200, 1000, false},
		"too little room": {8, 199, 1000, true},
		"unknown disk":    {8, 0, 0, false},
		"already on disk": {9, 199, 1000, false},
	} {
		u := upgradeStatus{Level: c.level, Newest: 9}
		u.checkRoom(&limpetv1.GetClusterStatusResponse{
			Limits: []*limpetv1.LimitUse{{Name: "stored-bytes", Used: 100}, {Name: "stored-bytes", Tenant: "acme", Used: 1}},
			Nodes:  []*limpetv1.NodeInfo{{Name: "a", DiskFree: c.free, DiskSize: c.size}},
		})
		if (len(u.Behind) > 0) != c.isDelayed || (u.Next != "") != c.isDelayed {
			t.Errorf("%s: got %+v", name, u)
		}
	}
}
