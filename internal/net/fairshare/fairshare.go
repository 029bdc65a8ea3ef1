// Package fairshare divides a limited resource of a node, such as streams, connections or memory,
// among its users.
//
// Users belong to nested groups, for example to a tenant and a token. There are no fixed quotas: a
// single user can use everything while nobody else needs it. If a request exceeds the limit, the
// pool evicts a user. It selects the group that uses the most, then the subgroup that uses the
// most, and so on, down to a single user. So creating more tokens or opening more connections does
// not increase a tenant's share.
package fairshare

import "sync"

// protectedShareDivisor is a divisor: a protected group can always use limit/protectedShareDivisor.
const protectedShareDivisor = 4

// Group identifies users whose usage is added up, for example all users with the same token.
type Group struct {
	Key any // must be comparable
	// Protected groups, such as the operators of the cluster, can always use a quarter of the limit.
	// While they use less, their users are not evicted for others.
	Protected bool
}

// Pool is a limited resource. It is safe for use by multiple goroutines.
type Pool struct {
	limit int

	mu        sync.Mutex
	root      node
	joinCount int // number of users that have joined so far
}

// User is a user of a [Pool].
type User struct {
	node

	pool  *Pool
	evict func(used int)
}

// node is a user or a group in the tree of a pool.
type node struct {
	key          any
	protected    bool
	joinPosition int   // position in the order of joining
	parent       *node // nil for the root, and after the user or group has left
	children     map[any]*node
	used         int
	user         *User // nil for groups
}

// New returns a pool with the given limit.
func New(limit int) *Pool { return &Pool{limit: limit} }

// Used returns the number of units in use.
func (p *Pool) Used() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.root.used
}

// Join adds a user to nested groups, the outermost first. The user has no units yet. The caller
// must call [User.Leave].
//
// If the pool evicts the user, it calls evict once, with the number of units that the user had. The
// call comes from the goroutine that calls [User.Take] or [Pool.SetLimit], possibly after Leave.
// The function evict must not block.
func (p *Pool) Join(evict func(used int), groups ...Group) *User {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.joinCount++
	parent := &p.root
	for _, g := range groups {
		child := parent.children[g.Key]
		if child == nil {
			child = &node{key: g.Key, protected: g.Protected, joinPosition: p.joinCount, parent: parent}
			parent.addChild(child)
		}
		parent = child
	}
	u := &User{pool: p, evict: evict}
	u.node = node{key: u, joinPosition: p.joinCount, parent: parent, user: u}
	parent.addChild(&u.node)
	return u
}

// Take requests n more units, and reports whether the user has them now. Other users may be evicted
// to make room. If Take returns false, the user itself was evicted, now or earlier, and has no
// units.
func (u *User) Take(n int) bool {
	p := u.pool
	p.mu.Lock()
	if u.parent != nil {
		u.addUsed(n)
	}
	evict := p.makeRoom(&u.node)
	stays := u.parent != nil
	p.mu.Unlock()
	evict()
	return stays
}

// SetLimit changes the limit, and evicts users until the others fit.
func (p *Pool) SetLimit(limit int) {
	p.mu.Lock()
	p.limit = limit
	evict := p.makeRoom(nil)
	p.mu.Unlock()
	evict()
}

// makeRoom removes users until the others fit into the limit. It returns a function that calls the
// evict functions of the removed users. The mutex must be locked now, and unlocked when that
// function is called.
func (p *Pool) makeRoom(request *node) (evict func()) {
	type eviction struct {
		user *User
		used int
	}
	var evicted []eviction
	for p.root.used > p.limit {
		u := p.largestUser(request)
		evicted = append(evicted, eviction{u, u.used})
		u.leave()
	}
	return func() {
		for _, e := range evicted {
			e.user.evict(e.used)
		}
	}
}

// Return releases n units. It does nothing after the user has left or was evicted.
func (u *User) Return(n int) {
	u.pool.mu.Lock()
	defer u.pool.mu.Unlock()
	if u.parent != nil {
		u.addUsed(-n)
	}
}

// Leave releases all units of the user and removes the user from the pool. Further calls have no effect.
func (u *User) Leave() {
	u.pool.mu.Lock()
	defer u.pool.mu.Unlock()
	u.leave()
}

// largestUser returns the user to evict. If several groups use the same amount, it selects the group
// that makes the request, so that earlier users keep their units. The mutex must be locked.
func (p *Pool) largestUser(request *node) *User {
	requesting := map[*node]bool{}
	for n := request; n != nil; n = n.parent {
		requesting[n] = true
	}
	at := &p.root
	for at.user == nil {
		var most *node
		for _, n := range at.children {
			if n.used > 0 && (most == nil || p.evictsBefore(n, most, requesting)) {
				most = n
			}
		}
		at = most
	}
	return at.user
}

// evictsBefore reports whether the users of the tree node a are evicted before the users of b. The map requesting
// contains the user that requests more units, and all its groups.
func (p *Pool) evictsBefore(a, b *node, requesting map[*node]bool) bool {
	if x, y := p.weight(a), p.weight(b); x != y {
		return x > y
	}
	if requesting[a] != requesting[b] {
		return requesting[a]
	}
	return a.joinPosition < b.joinPosition
}

// weight returns the number of units that counts for evictions. Protected groups can use a quarter
// of the limit without being counted.
func (p *Pool) weight(n *node) int {
	if n.protected {
		return n.used - p.limit/protectedShareDivisor
	}
	return n.used
}

func (n *node) addChild(child *node) {
	if n.children == nil {
		n.children = map[any]*node{}
	}
	n.children[child.key] = child
}

// addUsed adds units to a node and to all groups that contain it.
func (n *node) addUsed(more int) {
	for ; n != nil; n = n.parent {
		n.used += more
	}
}

// leave removes a user from the tree, with all groups that have no other users.
func (n *node) leave() {
	if n.parent == nil {
		return
	}
	n.addUsed(-n.used)
	for n.parent != nil && len(n.children) == 0 {
		parent := n.parent
		delete(parent.children, n.key)
		n.parent, n = nil, parent
	}
}
