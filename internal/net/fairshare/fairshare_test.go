package fairshare

import (
	"fmt"
	"testing"
)

// testUser is a user of a pool that records how many units it lost when it was evicted.
type testUser struct {
	*User

	evicted int
}

func joinTestUser(p *Pool, groups ...Group) *testUser {
	u := &testUser{}
	u.User = p.Join(func(used int) { u.evicted = used }, groups...)
	return u
}

func keys(keys ...any) (out []Group) {
	for _, k := range keys {
		out = append(out, Group{Key: k})
	}
	return out
}

// One tenant can try to use everything with many streams, connections, tokens or tenants. A user
// that needs only its share must not be evicted.
func TestManyUsersOfOneGroupDoNotEvictOthers(t *testing.T) {
	const limit = 64
	for name, test := range map[string]struct {
		flood func(i int) []Group
		fair  int // number of units that the user outside of the flood must be able to use
	}{
		"many streams of one connection":   {func(int) []Group { return keys("b", "token", "conn") }, 32},
		"many connections of one token":    {func(i int) []Group { return keys("b", "token", i) }, 32},
		"many tokens of one tenant":        {func(i int) []Group { return keys("b", i, i) }, 32},
		"another token of the same tenant": {func(i int) []Group { return keys("a", "other", i) }, 32},
		"many tenants":                     {func(i int) []Group { return keys(i, i, i) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := New(limit)
			fair := joinTestUser(p, keys("a", "token", "conn")...)
			fair.Take(1)
			var flood []*testUser
			for i := range 2 * limit {
				u := joinTestUser(p, test.flood(i)...)
				u.Take(1)
				flood = append(flood, u)
			}
			for range test.fair - 1 {
				if !fair.Take(1) {
					t.Fatal("a user with a fair share was rejected")
				}
			}
			for i := range 2 * limit {
				u := joinTestUser(p, test.flood(i)...)
				u.Take(1)
				flood = append(flood, u)
			}
			if fair.evicted != 0 || p.Used() != limit {
				t.Errorf("user with a fair share lost %d units; got %d units in use, want %d", fair.evicted, p.Used(), limit)
			}
			for _, u := range append(flood, fair) {
				u.Return(0)
				u.Leave()
				u.Leave()
			}
			if p.Used() != 0 || len(p.root.children) != 0 {
				t.Errorf("got %d units in use by %d groups after all users have left, want 0 and 0", p.Used(), len(p.root.children))
			}
		})
	}
}

// Evicted users join the pool again. Two users must not evict each other forever.
func TestUsersDoNotEvictEachOtherForever(t *testing.T) {
	p := New(8)
	var all []*testUser
	for i := range 12 {
		u := joinTestUser(p, keys(i%3, i)...)
		u.Take(1)
		all = append(all, u)
	}
	evicted := func() (n int) {
		for _, u := range all {
			n += u.evicted
		}
		return n
	}
	before := evicted()
	for i := range 12 {
		if joinTestUser(p, keys(i%3, "again")...).Take(1) && i >= 3 {
			t.Errorf("request %d succeeded although all groups use their shares", i)
		}
	}
	if got := evicted() - before; got > 1 {
		t.Errorf("%d users were evicted by users that tried again, want at most 1", got)
	}
}

func TestProtectedGroupsAreNotEvicted(t *testing.T) {
	const limit = 64
	p := New(limit)
	for i := range limit {
		if !joinTestUser(p, keys(fmt.Sprint("tenant ", i))...).Take(1) {
			t.Fatal("request within the limit was rejected")
		}
	}
	operators := Group{Key: "operators", Protected: true}
	var all []*testUser
	for i := range limit / protectedShareDivisor {
		u := joinTestUser(p, operators, Group{Key: i})
		if !u.Take(1) {
			t.Fatalf("operator %d was rejected", i+1)
		}
		all = append(all, u)
	}
	for i := range limit {
		joinTestUser(p, keys(fmt.Sprint("other ", i))...).Take(1)
	}
	for i, u := range all {
		if u.evicted != 0 {
			t.Errorf("operator %d was evicted", i+1)
		}
	}
	for range limit {
		joinTestUser(p, operators, Group{Key: "greedy"}).Take(1)
	}
	if got := p.root.children["operators"].used; got > limit/protectedShareDivisor+1 {
		t.Errorf("operators use %d of %d units, want at most a quarter", got, limit)
	}
}

func TestUserAboveTheLimitIsEvictedAlone(t *testing.T) {
	p := New(10)
	small, large := joinTestUser(p, keys("a")...), joinTestUser(p, keys("b")...)
	if !small.Take(4) || !large.Take(6) || large.Take(5) {
		t.Error("got 11 of 10 units")
	}
	if small.evicted != 0 || large.evicted != 11 || p.Used() != 4 || large.Take(1) {
		t.Errorf("got %d units in use, and %d units evicted from the small user, want 4 and 0", p.Used(), small.evicted)
	}
	other := joinTestUser(p, keys("c")...)
	if !other.Take(5) || !small.Take(1) || other.Take(1) || small.evicted != 0 {
		t.Error("the user that asks for more than its share must be evicted")
	}
	small.Return(5)
	if p.Used() != 0 {
		t.Errorf("got %d units in use after all were returned, want 0", p.Used())
	}
	small.Take(5)
	large = joinTestUser(p, keys("b")...)
	large.Take(5)
	large.Return(1)
	if p.SetLimit(6); small.evicted != 5 || large.evicted != 0 || p.Used() != 4 {
		t.Errorf("got %d units in use after SetLimit, want 4", p.Used())
	}
}
