package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// KeptFolders checks invariant I45: a key keeps its folder until it is deleted, or an operator forgets the folder. An import
// changes nothing. A SOFT key can also go to another disk, but only after its wait, and if no worker of its disk can take it. No
// worker removes a HARD folder unless its key was deleted.
//
// A key can also lose its folder by going to a copy of its volume. A SOFT key then gets a new folder, and a HARD key an error. A
// SOFT folder can also be deleted while its volume is full.
func KeptFolders(h history.History) []Violation {
	found, f := violationList{invariant: "I45"}, readFolderHistory(h)
	for _, u := range f.users {
		switch {
		case u.answer.Kind == history.FolderRefused && (u.Strategy != history.Hard || f.mustKeep(u, u.closed)):
			found.add(u.answer, "instance %s was refused the %s folder of key %s: %s", u.Call, u.Strategy, u.Key, u.answer.Detail)
		case u.isNew() && f.mustKeep(u, u.opened):
			found.add(u.answer, "instance %s has got a new folder, although key %s has a %s folder", u.Call, u.Key, u.Strategy)
		}
		if creator := f.creator(u.lines); u.Strategy == history.Hard && u.confirmed != never && creator != nil && isComplete(h) {
			isThere := f.has(history.FolderFound, period{0, never}, func(e history.Event) bool {
				return e.Folder.Volume == u.Folder.Volume && f.creator(e.Folder.Lines) == creator
			})
			if !isThere && !f.isDeletedIn(u.Key, period{creator.requested, never}) {
				found.add(u.answer, "the HARD folder of instance %s was removed from volume %s, but key %s was not deleted", u.Call, u.Folder.Volume, u.Key)
			}
		}
	}
	for _, i := range f.moments[history.KeyLeftDisk] {
		switch e := h[i]; {
		case e.Strategy == history.Hard:
			found.add(e, "the HARD key %s has left its disk for worker %s", e.Key, e.Worker)
		case e.Due-e.Since < e.Limit:
			found.add(e, "key %s has left its disk after %v, and not after %v", e.Key, e.Due-e.Since, e.Limit)
		case e.Detail != "":
			found.add(e, "key %s has left its disk, although worker %s could take it", e.Key, e.Detail)
		}
	}
	return found.list
}

// mustKeep reports whether u had to get the folder of its predecessor. It got its answer at the moment now.
func (f *folderHistory) mustKeep(u *folderUser, now int) bool {
	earlier := f.earlierUsers(u)
	n := slices.IndexFunc(earlier, func(p *folderUser) bool { return p.opened != never })
	if n < 0 || earlier[n].confirmed == never {
		return false
	}
	p := earlier[n]
	since := period{p.requested, now}
	isForgotten := f.has(history.DiskForgotten, since, func(e history.Event) bool {
		return e.Key == u.Key || e.Key == "" && e.Folder.Disk == p.Folder.Disk
	})
	creator := f.creator(p.lines)
	isNewerThanBackup := creator != nil && slices.ContainsFunc(f.restores, func(r period) bool { return since.contains(r.to) && f.knownSince(creator) >= r.from })
	if isForgotten || isNewerThanBackup || f.isDeletedIn(u.Key, since) {
		return false
	}
	if u.Strategy == history.Hard && u.isNew() {
		return true
	}
	if u.Strategy == history.Soft && f.isFullIn(p.Folder.Volume, since) {
		return false
	}
	isOnCopy := func(x *folderUser) bool { return x.Folder.Disk == p.Folder.Disk && x.Folder.Volume != p.Folder.Volume }
	hasLeft := f.has(history.KeyLeftDisk, since, func(e history.Event) bool { return e.Key == u.Key })
	return !hasLeft && !isOnCopy(u) && !slices.ContainsFunc(earlier[:n], isOnCopy)
}
