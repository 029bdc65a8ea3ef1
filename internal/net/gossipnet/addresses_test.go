package gossipnet

import (
	"maps"
	"net"
	"slices"
	"testing"

	"github.com/hashicorp/memberlist"
)

func TestKnownAddresses(t *testing.T) {
	var a Addresses
	at := func(name string, port uint16) *memberlist.Node {
		return &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: port}
	}
	for _, c := range []struct {
		says func(*memberlist.Node)
		of   *memberlist.Node
		want []string
	}{
		{a.NotifyLeave, at("a", 1), nil},
		{a.NotifyJoin, at("a", 1), []string{"10.0.0.1:1"}},
		{a.NotifyJoin, at("b", 2), []string{"10.0.0.1:1", "10.0.0.1:2"}},
		{a.NotifyUpdate, at("a", 3), []string{"10.0.0.1:2", "10.0.0.1:3"}},
		{a.NotifyLeave, at("b", 2), []string{"10.0.0.1:3"}},
	} {
		c.says(c.of)
		if got := slices.Sorted(maps.Keys(a.Known())); !slices.Equal(got, c.want) {
			t.Errorf("after an event of %s: got %v, want %v", c.of.Name, got, c.want)
		}
	}
}
