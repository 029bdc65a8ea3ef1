package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// FolderFiles checks invariant I44: a folder has the files that the key's previous instance left there, or it is new and empty. It
// never has older files, the files of an unfinished first load, or the files of a deleted key. One instance has it at a time.
//
// The promise has two limits. A volume that was copied while the previous instance had the folder lacks the later writes of this
// instance. And a restore makes the cluster forget the instances and deletions since the backup.
func FolderFiles(h history.History) []Violation {
	found, f := violationList{invariant: "I44"}, readFolderHistory(h)
	for _, u := range f.users {
		if u.opened == never {
			continue
		}
		e, creator := u.answer, f.creator(u.answer.Folder.Lines)
		switch lines := e.Folder.Lines; {
		case u.isNew() && len(lines) > 0:
			found.add(e, "instance %s has got a new folder for key %s, but it contains %v", u.Call, u.Key, lines)
		case u.isNew():
		case creator == nil || creator.Key != u.Key || creator.loaded > u.opened:
			found.add(e, "instance %s has got %v for key %s, but no first load of this key has completed there", u.Call, lines, u.Key)
		case f.isDeleted(creator, u.requested, u.opened):
			found.add(e, "instance %s has got %v, although key %s was deleted since", u.Call, lines, u.Key)
		case !slices.ContainsFunc(f.possiblePredecessors(u), func(p *folderUser) bool { return f.continues(u, p) }):
			found.add(e, "instance %s has got older files for key %s: %v on volume %s", u.Call, u.Key, lines, u.Folder.Volume)
		}
		for _, other := range f.users {
			if other != u && other.Key == u.Key && other.Folder.Volume == u.Folder.Volume && (period{other.opened, other.closed}).contains(u.opened) {
				found.add(e, "the instances %s and %s have the folder of key %s at the same time", other.Call, u.Call, u.Key)
			}
		}
	}
	f.checkCallsAfterDeletions(&found)
	return found.list
}

// isDeleted reports whether the key was deleted before the moment asked, and after the cluster knew the folder of creator. Restores
// up to the moment now can undo the deletion.
func (f *folderHistory) isDeleted(creator *folderUser, asked, now int) bool {
	p := period{f.knownSince(creator), asked}
	return slices.ContainsFunc(f.deletions[creator.Key], func(i int) bool { return p.contains(i) && !f.isUndone(i, now) })
}

// possiblePredecessors returns the latest instance that has opened a folder before u. If a restore may have made the cluster forget
// this instance, it also returns the instances before it.
func (f *folderHistory) possiblePredecessors(u *folderUser) (all []*folderUser) {
	for _, p := range f.earlierUsers(u) {
		if p.opened == never {
			continue
		}
		all = append(all, p)
		if !slices.ContainsFunc(f.restores, func(r period) bool { return p.requested < r.to && r.to < u.opened && p.confirmed >= r.from }) {
			break
		}
	}
	return all
}

// continues reports whether u has found the files that p has left.
func (f *folderHistory) continues(u, p *folderUser) bool {
	seen := u.answer.Folder.Lines
	if len(seen) > len(p.lines) || !slices.Equal(seen, p.lines[:len(seen)]) {
		return false
	}
	inUse := period{p.requested, p.closed}
	for _, other := range f.earlierUsers(p) {
		if other.Fence == p.Fence { // its load has failed
			inUse.from = other.requested
		}
	}
	for i, isCopy := f.copies[u.Folder.Volume]; isCopy; i, isCopy = f.copies[f.history[i].From] {
		if inUse.contains(i) {
			return true
		}
	}
	return len(seen) == len(p.lines)
}

// checkCallsAfterDeletions reports methods that use the folder of a deleted key, although a later log entry has assigned them.
func (f *folderHistory) checkCallsAfterDeletions(found *violationList) {
	entryStart, assigned := map[uint64]int{}, map[attempt]int{}
	for i, e := range f.history {
		if _, isKnown := entryStart[e.Index]; !isKnown && e.Seq != 0 {
			entryStart[e.Index] = i
		}
		switch {
		case e.Kind == history.Assigned:
			assigned[attemptOf(e)] = entryStart[e.Index] - 1
		case e.Kind == history.FolderWritten && e.TaskRun != "":
			if creator := f.creator(f.byID[e.Call].lines); creator != nil && f.isDeleted(creator, assigned[attemptOf(e)], i) {
				found.add(e, "run %s has used the folder that key %s had before its deletion", e.Run, e.Key)
			}
		}
	}
}
