package levels

import (
	"testing"
	"time"
)

func TestNext(t *testing.T) {
	old, upgraded, down := Server{Name: "a", IsAlive: true, Level: 2}, Server{Name: "a", IsAlive: true, Level: 3}, Server{Name: "a", Level: 3}
	again := Server{Name: "a", IsAlive: true, Level: 3, Start: 1}
	newer, other := Server{Name: "a", IsAlive: true, Level: 4}, Server{Name: "b", IsAlive: true, Level: 4}
	look := func(n int, s ...Server) (out [][]Server) {
		for range n {
			out = append(out, s)
		}
		return out
	}
	for _, c := range []struct {
		name  string
		looks [][]Server // the servers as the leader sees them, once per second
		want  int        // result of the last call of Next
	}{
		{"supported by all for long enough", look(11, upgraded, other), 3},
		{"in any order", look(11, other, upgraded), 3},
		{"supported for a second less", look(10, upgraded, other), 0},
		{"not supported by one server", look(11, old, other), 0},
		{"one server down", look(60, down, other), 0},
		{"one server went back for a moment", append(append(look(5, upgraded, other), look(1, old, other)...), look(5, upgraded, other)...), 0},
		{"one server restarted", append(look(5, upgraded, other), look(6, again, other)...), 0},
		{"one server restarted and stable since", append(look(10, upgraded, other), look(11, again, other)...), 3},
		{"one server down for a moment", append(append(look(5, upgraded, other), look(1, down, other)...), look(5, upgraded, other)...), 0},
		{"newer build on all servers meanwhile", append(look(5, upgraded, other), look(6, newer, other)...), 0},
		{"lost command", look(21, upgraded, other), 3},
		{"no second command immediately", look(12, upgraded, other), 0},
		{"no servers", look(60), 0},
	} {
		var w Watch
		now, got := time.Unix(0, 0), 0
		for _, servers := range c.looks {
			now = now.Add(time.Second)
			got = w.Next(now, 2, servers)
		}
		if got != c.want {
			t.Errorf("%s: got level %d, want %d", c.name, got, c.want)
		}
	}
}

func TestBehind(t *testing.T) {
	servers := []Server{{Name: "old", IsAlive: true, Level: 2}, {Name: "new", IsAlive: true, Level: 3}, {Name: "down", Level: 3}}
	if got := Behind(servers, 3); len(got) != 2 || got[0].Name != "old" || got[1].Name != "down" {
		t.Errorf("got %v, want old and down", got)
	}
	if got := Behind(servers[:2], 2); got != nil {
		t.Errorf("got %v, want none", got)
	}
}
