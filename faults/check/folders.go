package check

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// This file collects what has happened to the folders of keys, for the checkers of I44 and I45. Moments are positions in the
// history, because many events have the same time.

// never is the position of an event that has not happened.
const never = math.MaxInt

// folderUser is an instance that has asked for its folder.
type folderUser struct {
	history.Event // FolderRequested

	answer history.Event // FolderOpened or FolderRefused
	lines  []string      // the lines that the instance has found, followed by its own lines
	// confirmed is the first moment at which the instance is sure that the cluster knows its folder.
	requested, opened, loaded, confirmed, closed int
}

func (u *folderUser) isNew() bool { return u.opened != never && u.answer.Folder.IsNew }

// period is a part of a history, including both ends.
type period struct{ from, to int }

func (p period) contains(moment int) bool { return p.from <= moment && moment <= p.to }

// folderHistory contains the events about folders, by their subject.
type folderHistory struct {
	history   history.History
	users     []*folderUser          // by fence, and then by time, because a frozen worker can open a folder very late
	byID      map[string]*folderUser // by the ID of the instance
	deletions map[string][]int       // by key; includes expiries and destroying calls, but no imports
	copies    map[string]int         // by the new volume
	moments   map[history.Kind][]int // of KeyLeftDisk, DiskForgotten, FolderFound, VolumeFilled and VolumeFreed
	restores  []period               // from the request for the backup until its restore
}

func readFolderHistory(h history.History) *folderHistory {
	f := &folderHistory{history: h, byID: map[string]*folderUser{}, deletions: map[string][]int{}, copies: map[string]int{}, moments: map[history.Kind][]int{}}
	isDeletion, destroys := map[string]bool{}, map[attempt]bool{}
	for i, e := range h {
		u, deletes := f.byID[e.Call], false
		switch e.Kind {
		case history.FolderRequested:
			u = &folderUser{Event: e, requested: i, opened: never, loaded: never, confirmed: never, closed: never}
			f.users, f.byID[e.Call] = append(f.users, u), u
		case history.FolderOpened:
			u.answer, u.opened, u.lines = e, i, slices.Clone(e.Folder.Lines)
			if !e.Folder.IsNew {
				u.confirmed = i
			}
		case history.FolderRefused:
			u.answer, u.closed = e, i
		case history.FolderWritten:
			u.lines = append(u.lines, e.Detail)
		case history.FolderLoaded:
			u.loaded = i
		case history.FolderConfirmed:
			u.confirmed = i
		case history.FolderClosed:
			u.closed = i
		case history.VolumeCopied:
			f.copies[e.Folder.Volume] = i
		case history.KeyLeftDisk, history.DiskForgotten, history.FolderFound, history.VolumeFilled, history.VolumeFreed:
			f.moments[e.Kind] = append(f.moments[e.Kind], i)
		case history.ClusterRestored:
			f.restores = append(f.restores, period{firstMomentAt(h, e.Since), i})
		case history.Invoke:
			isDeletion[e.Call] = e.Op == history.OpDeleteKey
		case history.MethodReturned:
			destroys[attemptOf(e)] = e.Data != nil && e.Data.Destroys
		case history.KeyReplaced:
			deletes = isDeletion[e.Call]
		case history.CallCompleted:
			deletes = destroys[attemptOf(e)]
		case history.KeyExpired:
			deletes = true
		}
		if deletes {
			f.deletions[e.Key] = append(f.deletions[e.Key], i)
		}
	}
	slices.SortStableFunc(f.users, func(a, b *folderUser) int { return cmp.Compare(a.Fence, b.Fence) })
	return f
}

func firstMomentAt(h history.History, at time.Duration) int {
	return slices.IndexFunc(h, func(e history.Event) bool { return e.At >= at })
}

// earlierUsers returns the instances of the same key that come before u, the latest first.
func (f *folderHistory) earlierUsers(u *folderUser) (earlier []*folderUser) {
	for _, other := range slices.Backward(f.users[:slices.Index(f.users, u)]) {
		if other.Key == u.Key {
			earlier = append(earlier, other)
		}
	}
	return earlier
}

// creator returns the instance that has made the folder with these lines, or nil.
func (f *folderHistory) creator(lines []string) *folderUser {
	if len(lines) == 0 {
		return nil
	}
	return f.byID[lines[0]]
}

// knownSince returns the first moment at which any instance was sure that the cluster knows the folder that creator has made.
func (f *folderHistory) knownSince(creator *folderUser) int {
	first := never
	for _, u := range f.users {
		if f.creator(u.lines) == creator {
			first = min(first, u.confirmed)
		}
	}
	return first
}

// isUndone reports whether a restore up to the moment now may have made the cluster forget a change from the given moment.
func (f *folderHistory) isUndone(change, now int) bool {
	return slices.ContainsFunc(f.restores, func(r period) bool { return r.contains(change) && r.to <= now })
}

// has reports whether a period contains an event of the given kind for which matches returns true.
func (f *folderHistory) has(kind history.Kind, p period, matches func(history.Event) bool) bool {
	return slices.ContainsFunc(f.moments[kind], func(i int) bool { return p.contains(i) && matches(f.history[i]) })
}

func (f *folderHistory) isDeletedIn(key string, p period) bool {
	return slices.ContainsFunc(f.deletions[key], p.contains)
}

// isFullIn reports whether a volume has no free space at any moment of a period.
func (f *folderHistory) isFullIn(volume string, p period) bool {
	isOfVolume := func(e history.Event) bool { return e.Folder.Volume == volume }
	return slices.ContainsFunc(f.moments[history.VolumeFilled], func(filled int) bool {
		return filled <= p.to && isOfVolume(f.history[filled]) && !f.has(history.VolumeFreed, period{filled, p.from}, isOfVolume)
	})
}
