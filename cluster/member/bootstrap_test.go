package member

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/configcheck"
)

// newFormation returns the formation of the empty node b, which expects three nodes and knows none yet.
func newFormation() *formation {
	return &formation{
		name: "b", expectedNodes: 3, table: newTable("b", NewKeys(testKey, nil), nil), log: hclog.NewNullLogger(),
		hasState: func() bool { return false }, obstacle: func() string { return "" },
	}
}

// The nodes a, b, c and d are empty and expect three nodes, unless a case changes that.
func TestWhichNodesFormTheCluster(t *testing.T) {
	update := func(name string, meta *limpetv1.GossipMeta) func(*formation) {
		return func(f *formation) { f.table.NotifyUpdate(gossipNode(name, meta)) }
	}
	for name, c := range map[string]struct {
		change       func(*formation)
		want         string // the names of the nodes, or "" if b must promise nothing
		sizeConflict bool
	}{
		"more nodes than expected":          {func(*formation) {}, "a b c", false},
		"a node leaves another cluster":     {update("a", &limpetv1.GossipMeta{BootstrapExpect: 5, HasState: true, Leaving: true}), "b c d", false},
		"a node only joins clusters":        {update("a", &limpetv1.GossipMeta{}), "b c d", false},
		"a node expects another size":       {update("d", &limpetv1.GossipMeta{BootstrapExpect: 1}), "", true},
		"a node that only joins has data":   {update("d", &limpetv1.GossipMeta{HasState: true}), "", false},
		"old gossip says that b has data":   {update("b", &limpetv1.GossipMeta{BootstrapExpect: 3, HasState: true}), "a b c", false},
		"b has data that gossip lacks":      {func(f *formation) { f.hasState = func() bool { return true } }, "", false},
		"b only joins clusters":             {func(f *formation) { f.expectedNodes = 0 }, "", false},
		"a running cluster has contacted b": {func(f *formation) { f.obstacle = func() string { return "contacted" } }, "", false},
	} {
		f := newFormation()
		for _, node := range []string{"d", "c", "b", "a"} {
			f.table.NotifyJoin(gossipNode(node, &limpetv1.GossipMeta{BootstrapExpect: 3}))
		}
		c.change(f)
		for _, asked := range []string{"a b c", "b c d"} {
			names := strings.Fields(asked)
			if a := f.answerFormRequest(names[0], &limpetv1.BootstrapRequest{Names: names}); a.GetPromised() != (asked == c.want) || a.GetPromised() != (a.GetReason() == "") {
				t.Errorf("%s: got %v for %s, want a promise for %q and otherwise a reason", name, a, asked, c.want)
			}
		}
		if got := f.hasSizeConflict(); got != c.sizeConflict {
			t.Errorf("%s: got a conflict of sizes: %t", name, got)
		}
	}
}

func TestNodePromisesToFormOnlyOneCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFormation()
		ask := func(names ...string) *limpetv1.BootstrapAnswer {
			return f.answerFormRequest(names[0], &limpetv1.BootstrapRequest{Names: names})
		}
		join := func(name string, meta *limpetv1.GossipMeta) { f.table.NotifyJoin(gossipNode(name, meta)) }
		join("b", &limpetv1.GossipMeta{BootstrapExpect: 3})
		join("c", &limpetv1.GossipMeta{BootstrapExpect: 3})
		if a := ask("a", "b", "c"); a.GetPromised() || !strings.Contains(a.GetReason(), "2 of 3") {
			t.Errorf("promised with two nodes: %v", a)
		}
		join("a", &limpetv1.GossipMeta{BootstrapExpect: 3})
		if a := ask("b", "c", "d"); a.GetPromised() {
			t.Errorf("promised to nodes it does not see: %v", a)
		}
		if a := f.answerFormRequest("c", &limpetv1.BootstrapRequest{Names: []string{"a", "b", "c"}}); a.GetPromised() {
			t.Errorf("promised to a node that isn't the first by name: %v", a)
		}
		for range 2 { // node a asks again if another node has refused
			if a := ask("a", "b", "c"); !a.GetPromised() {
				t.Errorf("did not promise: %v", a)
			}
		}
		f.table.NotifyLeave(gossipNode("a", &limpetv1.GossipMeta{BootstrapExpect: 3}))
		join("d", &limpetv1.GossipMeta{BootstrapExpect: 3})
		if a := ask("b", "c", "d"); a.GetPromised() || !slices.Equal(f.promisedNodes, []string{"a", "b", "c"}) {
			t.Errorf("promised twice: %v", a)
		}
		time.Sleep(promiseDuration)
		if a := ask("b", "c", "d"); !a.GetPromised() {
			t.Errorf("did not promise after the first promise expired: %v", a)
		}
		join("d", &limpetv1.GossipMeta{BootstrapExpect: 5})
		if _, why := f.candidates(); !strings.Contains(why, "bootstrap_expect") {
			t.Errorf("different cluster sizes: got %q, want a text about bootstrap_expect", why)
		}
		join("d", &limpetv1.GossipMeta{BootstrapExpect: 3, HasState: true})
		if _, why := f.candidates(); !strings.Contains(why, `"d"`) || strings.Contains(why, "bootstrap_expect") {
			t.Errorf("with an existing cluster: got %q, want the name of the node that has a cluster", why)
		}
	})
}

func TestCheckFormation(t *testing.T) {
	seed := []string{"10.0.0.1:7072"}
	for _, c := range []struct {
		expect int
		join   []string
		dev    bool
		wrong  string // the invalid setting, or "" if all are valid
	}{
		{3, seed, false, ""},
		{3, nil, false, "Join"},
		{3, nil, true, ""},
		{1, nil, false, ""},
		{0, seed, false, ""},
		{0, nil, false, "Join"},
		{9, seed, false, ""},
		{10, seed, false, "BootstrapExpect"},
		{-1, seed, false, "BootstrapExpect"},
		{3, []string{seed[0], "10.0.0.1"}, false, "Join"},
	} {
		var wrong *configcheck.Error
		if err := CheckFormation(c.expect, c.join, c.dev); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("%d nodes, join %q, dev %v: got %v, want an error for %q", c.expect, c.join, c.dev, err, c.wrong)
		}
	}
}
