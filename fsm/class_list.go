package fsm

import (
	"cmp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A stored list stands beside the state of its key. The key has only its name, generation, length and checksum
// ([state.StoredList]), so no rule takes longer for a longer list.
//
// An append, a cut or a clear is one of the changes in a commit, and gives the key a new version. So it takes effect once if its call
// completes, and a worker that knows the version knows the length. A new or cut list takes that version as its generation, which
// the worker then knows too.
//
// # A cut
//
// A cut needs the size and the checksum of the rows that stay, and no rule reads the disk. So the node that gets the commit reads
// them, and adds them to the command, together with the checksum of the whole list. If the list has another checksum by the time
// of the entry, the call starts again. The rows that stay are not written again.
//
// # An import
//
// A long list doesn't fit into one command, so the client first sends it in parts. They form a [state.ListUpload], whose rows
// already have their final keys, under a generation of their own. The import then moves the lists from the upload to the key.
//
// # Invariants
//
//   - Within a generation and an era, the item at a position never changes.
//   - Each row of a list belongs to one key or to one upload, and is deleted with it.

// listUploadTimeout is how long an upload waits for its next part or its import. It is part of the log's meaning.
const listUploadTimeout = 10 * time.Minute

// changeList applies a change to a copy of k.Lists. A new list gets the generation.
func changeList(k *state.StoredKey, c *limpetv1.FieldChange, generation string) {
	list := state.StoredList{Name: c.GetName(), Generation: generation}
	i, exists := state.FindList(k.Lists, c.GetName())
	switch {
	case exists && c.GetOperation() == limpetv1.FieldChange_APPEND_ITEMS:
		list = k.Lists[i]
	case exists && c.IsCut():
		list = k.Lists[i]
		list.Cut(k.ID, c.GetKeptItems(), c.GetCut(), generation)
	}
	if k.Lists = slices.Clone(k.Lists); exists {
		k.Lists = slices.Delete(k.Lists, i, i+1)
	}
	if list.Append(k.ID, c.GetItems()); list.Length > 0 {
		k.Lists = slices.Insert(k.Lists, i, list)
	}
}

// hasOutdatedCut reports whether a commit cuts a list of k without a read of this list's present rows. k can be nil.
func hasOutdatedCut(k *state.StoredKey, c *limpetv1.Commit) bool {
	return slices.ContainsFunc(c.GetChanges(), func(change *limpetv1.FieldChange) bool {
		if !change.IsCut() {
			return false
		}
		l := k.List(change.GetName())
		return l == nil || change.GetCut() == nil || change.GetCut().GetListSum() != l.Sum
	})
}

// uploadListPart begins, continues or deletes the upload for a key.
func (m *Machine) uploadListPart(c *limpetv1.UploadListPart) (Result, *Refusal) {
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	s, p, number := m.st, c.GetPart(), c.GetPart().GetPart().GetNumber()
	id := state.NewKeyID(state.TenantID(c.GetTenantId()), p.GetSpace(), p.GetKey())
	if why := cmp.Or(definition.CheckKeySpace(p.GetSpace()), definition.CheckStickyKey(p.GetKey())); why != nil {
		return Result{}, refuseWithReason(CodeInvalid, "key", id.Name(), *why)
	}
	old, exists := s.ListUpload(id)
	isSame, next := exists && old.ID == p.GetPart().GetId(), &state.StoredKey{ID: id}
	switch {
	case len(p.GetChanges()) == 0:
		if isSame {
			s.EndListUpload(id, nil)
		}
		return Result{Ignored: !isSame}, nil
	case isSame && number <= old.Parts:
		return Result{Ignored: true}, nil
	case isSame && number == old.Parts+1:
		next = old.AsKey()
	case number != 1:
		return Result{}, refuse(CodeConflict, "key", id.Name(), cause.ListUploadGone)
	}
	for _, change := range p.GetChanges() {
		changeList(next, change, itoa(s.Era())+"-"+itoa(int64(s.Seq()))) // no version has a hyphen
	}
	if len(next.Lists) > limpetv1.MaxKeyLists {
		return Result{}, refuse(CodeInvalid, "key", id.Name(), cause.KeyListsTooMany, id.Name(), itoa(len(next.Lists)), itoa(limpetv1.MaxKeyLists))
	}
	more := storedGrowth{bytes: int(p.GetRemainingBytes())}.add(s.View, old.AsKey(), next)
	if why := checkRoomForState(s.View, id, more); why != nil {
		return Result{}, refuseWithReason(CodeExhausted, "key", id.Name(), *why)
	}
	s.SetListUpload(&state.ListUpload{Key: id, ID: p.GetPart().GetId(), Parts: number, Lists: next.Lists, ExpiresAt: s.Now().Add(listUploadTimeout)})
	return Result{}, nil
}

// findUploadedLists returns the lists of the upload whose last part an import names, or nil if it names none.
func findUploadedLists(v state.View, id state.KeyID, last *limpetv1.UploadPart) (*state.StoredKey, *Refusal) {
	if last == nil {
		return nil, nil
	}
	u, exists := v.ListUpload(id)
	if !exists || u.ID != last.GetId() || u.Parts != last.GetNumber() {
		return nil, refuse(CodeConflict, "key", id.Name(), cause.ListUploadGone)
	}
	return u.AsKey(), nil
}

// featureOfLists returns the newest feature that the changes of lists in a commit, an import or an upload need. It returns false if
// the command changes no list.
func featureOfLists(c Command) (needed feature.Feature, changesLists bool) {
	add := func(changes []*limpetv1.FieldChange, hasUpload bool) {
		f, ok := FeatureOfListChanges(changes)
		if (ok || hasUpload) && f.Level() > needed.Level() {
			needed, changesLists = f, true
		}
	}
	add(c.GetReportCompleted().GetCommit().GetChanges(), false)
	add(c.GetUploadListPart().GetPart().GetChanges(), false)
	for _, x := range c.GetImportStoredKeys().GetKeys() {
		add(x.GetCommit().GetChanges(), x.GetUpload() != nil)
	}
	return needed, changesLists
}

// FeatureOfListChanges returns the feature that the changes of one key's lists need, and whether there are such changes.
func FeatureOfListChanges(changes []*limpetv1.FieldChange) (needed feature.Feature, changesLists bool) {
	switch {
	case limpetv1.ItemBytes(changes) > limpetv1.MaxTurnBytesOfLevel9:
		return feature.LargeTurns, true
	case slices.ContainsFunc(changes, (*limpetv1.FieldChange).IsCut):
		return feature.ListCuts, true
	}
	return feature.StoredLists, slices.ContainsFunc(changes, (*limpetv1.FieldChange).IsOfList)
}
