package auth

import (
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

// operatorGroup is the key of the fair-share group of all cluster operators: see [Claims.Groups].
type operatorGroup struct{}

// userGroup is the key of the fair-share group of all tickets of one user.
type userGroup string

// Groups returns the groups by which a node shares a limited resource among its callers: the caller's tenant and token.
// Cluster operators have a protected group instead of their tenant, so that they can inspect a node whose resources are
// used up by tenants. A ticket has its user instead of its token, because all browsers share a backend's token.
func (c *Claims) Groups(v state.View) []fairshare.Group {
	if c.Ticket != nil {
		return []fairshare.Group{{Key: c.Tenant}, {Key: userGroup(c.Ticket.User)}}
	}
	token := fairshare.Group{Key: c.TokenID}
	if t, ok := v.Tenant(c.Tenant); ok && t.First() && c.Operates() {
		return []fairshare.Group{{Key: operatorGroup{}, Protected: true}, token}
	}
	return []fairshare.Group{{Key: c.Tenant}, token}
}

// AssignConn records that the caller of a connection has sent a valid token. From then on, the connection counts for the
// caller's tenant and token when the node limits its connections.
func (v *Verifier) AssignConn(conn *netlimit.Conn, c *Claims) {
	if !conn.IsAuthenticated() {
		conn.MarkAuthenticated(c.Groups(v.view())...)
	}
}

// Groups returns the groups by which this node shares limited resources among its callers: see [Claims.Groups].
func (v *Verifier) Groups(c *Claims) []fairshare.Group { return c.Groups(v.view()) }
