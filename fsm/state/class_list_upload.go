package state

import "github.com/limpet-dev/limpet/fsm/state/codec"

// ListUpload contains the lists that an unfinished import has sent for a key. They count towards the quotas, but no reader sees them.
type ListUpload struct {
	Key KeyID
	// ID comes from the client, and Parts counts the parts so far.
	ID        string
	Parts     int64
	Lists     []StoredList // sorted by name
	ExpiresAt Instant
}

// Fields implements codec.Object.
func (u *ListUpload) Fields(c *codec.Codec) {
	codec.Str(c, 1, &u.Key)
	codec.Str(c, 2, &u.ID)
	codec.Num(c, 3, &u.Parts)
	codec.Subs(c, 4, &u.Lists)
	codec.Num(c, 5, &u.ExpiresAt)
}

// AsKey returns a key that has only the lists of the upload. It returns nil for nil.
func (u *ListUpload) AsKey() *StoredKey {
	if u == nil {
		return nil
	}
	return &StoredKey{ID: u.Key, Lists: u.Lists}
}

// ListUpload returns the upload for a key, or nil.
//
//go:noinline
func (v View) ListUpload(id KeyID) (*ListUpload, bool) { return tablesOf(v).listUploads.Get(id) }

// ListUploads returns the uploads of all tenants.
//
//go:noinline
func (v View) ListUploads() []*ListUpload { return tablesOf(v).listUploads.Values() }

// SetListUpload stores an upload instead of the earlier one of its key. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetListUpload(u *ListUpload) {
	s.EndListUpload(u.Key, u.AsKey())
	s.writeNewItems(u.Lists)
	tablesOf(s.View).listUploads.Set(u.Key, u)
	s.indexListUpload(u)
}

// EndListUpload deletes the upload for a key, if there is one. It keeps the rows of the lists that next continues. The caller must
// then store next, unless it is nil.
//
//go:noinline
func (s *State) EndListUpload(id KeyID, next *StoredKey) {
	if u, ok := tablesOf(s.View).listUploads.Delete(id); ok {
		s.deleteEndedLists(u.AsKey(), next)
		s.addUsage(id.Tenant(), tablesOf(s.View).storedTotal.addUpload(u, -1))
		s.stopTimer(ListUploadTimer, u.ExpiresAt, string(id))
	}
}

// DeleteListUploadsOf deletes up to limit uploads of a deleted tenant, and reports whether there were any.
//
//go:noinline
func (s *State) DeleteListUploadsOf(t TenantID, limit int) bool {
	var gone []KeyID
	tablesOf(s.View).listUploads.Ascend(KeyID(t+"/"), func(id KeyID, _ *ListUpload) bool {
		if id.Tenant() != t {
			return false
		}
		gone = append(gone, id)
		return len(gone) < limit
	})
	return deleteUpTo(gone, limit, func(id KeyID) { s.EndListUpload(id, nil) })
}

func (s *State) indexListUpload(u *ListUpload) {
	s.addUsage(u.Key.Tenant(), tablesOf(s.View).storedTotal.addUpload(u, 1))
	s.setTimer(ListUploadTimer, u.ExpiresAt, string(u.Key))
}

// addUpload is like add, but counts no key.
func (t *StoredTotal) addUpload(u *ListUpload, sign int) Usage {
	more := t.add(u.AsKey(), sign)
	t.Keys, more.StoredKeys = t.Keys-sign, 0
	return more
}

// checkListUploads checks the timers of the uploads, and adds the uploads to total and to the usage of tenants.
func (c *checker) checkListUploads(total *StoredTotal, used map[TenantID]Usage) {
	for _, u := range c.v.ListUploads() {
		used[u.Key.Tenant()] = used[u.Key.Tenant()].plus(total.addUpload(u, 1))
		c.timers++
		if _, ok := tablesOf(c.v).timers.Get(Timer{ListUploadTimer, u.ExpiresAt, string(u.Key)}); !ok {
			c.addProblem("indexes: the upload for %s is not in \"timers\"", u.Key)
		}
	}
}
