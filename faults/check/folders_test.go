package check_test

import (
	"slices"
	"strconv"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// folderInstance returns the events of an instance that finds some lines on a volume, appends its ID, and closes. The ID is also
// its fence. The folder is new if there are no lines. The first letter of the volume is its disk.
func folderInstance(strategy, id, volume string, seen ...string) []ev {
	kinds := []history.Kind{history.FolderRequested, history.FolderOpened, history.FolderWritten}
	if len(seen) == 0 {
		kinds = append(kinds, history.FolderLoaded, history.FolderConfirmed)
	}
	fence, _ := strconv.ParseInt(id, 10, 64)
	var events []ev
	for _, kind := range append(kinds, history.FolderClosed) {
		folder := &history.Folder{Volume: volume, Disk: volume[:1], IsNew: len(seen) == 0, Lines: seen}
		events = append(events, ev{Kind: kind, Call: id, Detail: id, Fence: fence, Strategy: strategy, Folder: folder})
	}
	return events
}

// plantedFolderHistories returns the rows of plantedHistories for folders. See inOrder for the times.
func plantedFolderHistories() []plantedHistory {
	soft := func(id, volume string, seen ...string) []ev { return folderInstance(history.Soft, id, volume, seen...) }
	hard := func(id, volume string, seen ...string) []ev { return folderInstance(history.Hard, id, volume, seen...) }
	refused := func(id, volume string) []ev {
		return append(hard(id, volume)[:1], ev{Kind: history.FolderRefused, Call: id})
	}
	leaves := func(strategy string, waited time.Duration, ableWorker string) []ev {
		return one(ev{Kind: history.KeyLeftDisk, Strategy: strategy, Due: waited, Limit: time.Second, Detail: ableWorker})
	}
	restored := func(eventsSinceBackup int) []ev {
		return one(ev{Kind: history.ClusterRestored, Since: -time.Duration(eventsSinceBackup) * time.Second})
	}
	var (
		first, second = soft("1", "a"), soft("2", "a", "1")
		firstHard     = hard("1", "a")
		copied        = one(ev{Kind: history.VolumeCopied, From: "a", Folder: &history.Folder{Volume: "a2"}})
		deleted       = []ev{{Kind: history.Invoke, Op: history.OpDeleteKey, Call: "c"}, {Kind: history.KeyReplaced, Call: "c"}}
		destroyed     = storedCall("d", nil, keyData{Destroys: true})
		expired       = one(ev{Kind: history.KeyExpired})
		imported      = replacement(keyData{})
		forgotten     = one(ev{Kind: history.DiskForgotten, Folder: &history.Folder{Disk: "a"}})
		method        = []ev{{Kind: history.Assigned, TaskRun: "t"}, {Kind: history.FolderWritten, Call: "1", TaskRun: "t"}}
		ends          = one(ev{Kind: history.TestEnded})
		isFound       = one(ev{Kind: history.FolderFound, Folder: &history.Folder{Volume: "a", Lines: []string{"1"}}})
		filled        = one(ev{Kind: history.VolumeFilled, Folder: &history.Folder{Volume: "a"}})
		freed         = one(ev{Kind: history.VolumeFreed, Folder: &history.Folder{Volume: "a"}})
		notEmpty      = slices.Clone(second)
	)
	// The first call stores only a timer, and the second cancels it.
	endsTimer := func(cursor string) []ev {
		sets, cancels := storedCall("a", nil, keyData{Timers: []history.KeyTimer{{Name: "t", ID: "t"}}}), storedCall("b", nil, keyData{Cancels: []string{"t"}})
		publishes := storedCall("c", nil, keyData{Events: []string{"1"}})
		cancels[1].Data.Cursor, publishes[1].Data.Cursor = "s.0", cursor
		return slices.Concat(sets, cancels, publishes)
	}
	notEmpty[1].Folder = &history.Folder{IsNew: true, Lines: []string{"1"}}
	return []plantedHistory{
		{"a folder keeps the stream of a key without data", "I42", "", inOrder(first, endsTimer("s.0"))},
		{"a stream ends although its key has a folder", "I42", "earlier cursors of its stream", inOrder(first, endsTimer("t.0"))},
		{"a stream outlives a key without a folder", "I42", "an earlier stream", inOrder(endsTimer("s.0"))},

		{"instances continue a folder", "I44", "", inOrder(first, second, soft("3", "a", "1", "2"))},
		{"a new folder has files", "I44", "but it contains", inOrder(first, notEmpty)},
		{"a key returns to its earlier folder", "I44", "older files", inOrder(first, soft("2", "b"), soft("3", "a", "1"))},
		{"a frozen worker opens its folder late", "I44", "", inOrder(first, second[:1], soft("3", "b"), second[1:])},
		{"a first load is unfinished", "I44", "no first load", inOrder(first[:3], first[5:], second)},
		{"two instances have one folder", "I44", "at the same time", inOrder(first[:5], second)},
		{"an older copy is used", "I44", "older files", inOrder(first, copied, second, soft("3", "a2", "1"))},
		{"a copy from the time of the latest instance is used", "I44", "", inOrder(first, second[:2], copied, second[2:], soft("3", "a2", "1"))},
		{"deleted files return", "I44", "was deleted since", inOrder(first, deleted, second)},
		{"destroyed files return", "I44", "was deleted since", inOrder(first, destroyed, second)},
		{"expired files return", "I44", "was deleted since", inOrder(first, expired, second)},
		{"a deletion overtakes a load", "I44", "", inOrder(first, second[:1], deleted, second[1:])},
		{"an instance outlasts a deletion", "I44", "before its deletion", inOrder(first[:5], deleted, method)},
		{"a deletion overtakes a method", "I44", "", inOrder(first[:5], method[:1], deleted, method[1:])},
		{"a restore undoes a deletion", "I44", "", inOrder(first, deleted, restored(2), second)},
		{"a restore undoes a move", "I44", "", inOrder(first, soft("2", "b"), restored(6), soft("3", "a", "1"))},
		{"a backup knows a move", "I44", "older files", inOrder(first, soft("2", "b"), restored(1), soft("3", "a", "1"))},

		{"a key loses its folder", "I45", "has a SOFT folder", inOrder(first, soft("2", "a"))},
		{"an import loses the folder", "I45", "has a SOFT folder", inOrder(first, imported, soft("2", "a"))},
		{"an unconfirmed folder is lost", "I45", "", inOrder(first[:4], soft("2", "a"))},
		{"a SOFT key moves after its wait", "I45", "", inOrder(first, leaves(history.Soft, time.Second, ""), soft("2", "b"))},
		{"a SOFT key moves early", "I45", "and not after 1s", inOrder(leaves(history.Soft, 0, ""))},
		{"a SOFT key moves without need", "I45", "worker w could take it", inOrder(leaves(history.Soft, time.Second, "w"))},
		{"a SOFT key starts anew on a copy", "I45", "", inOrder(first, soft("2", "a2"))},
		{"a full volume costs a SOFT folder", "I45", "", inOrder(first, filled, freed, soft("2", "a"))},
		{"a volume was full before the folder", "I45", "has a SOFT folder", inOrder(filled, freed, first, soft("2", "a"))},
		{"a full volume costs a HARD folder", "I45", "has a HARD folder", inOrder(firstHard, filled, hard("2", "a"))},
		{"a HARD key moves", "I45", "has left its disk", inOrder(leaves(history.Hard, time.Hour, ""))},
		{"a HARD key starts anew on a copy", "I45", "has a HARD folder", inOrder(firstHard, hard("2", "a2"))},
		{"a HARD key is refused on a copy", "I45", "", inOrder(firstHard, refused("2", "a2"))},
		{"a HARD key is refused on its volume", "I45", "was refused", inOrder(firstHard, refused("2", "a"))},
		{"a deleted HARD key starts anew", "I45", "", inOrder(firstHard, deleted, hard("2", "b"))},
		{"a forgotten HARD key starts anew", "I45", "", inOrder(firstHard, forgotten, hard("2", "b"))},
		{"a backup lacks a HARD folder", "I45", "", inOrder(firstHard, restored(6), hard("2", "b"))},
		{"a restore loses a HARD folder", "I45", "has a HARD folder", inOrder(firstHard, restored(1), hard("2", "b"))},
		{"a forgotten HARD folder stays", "I45", "", inOrder(firstHard, forgotten, ends, isFound)},
		{"a forgotten HARD folder is removed", "I45", "was removed", inOrder(firstHard, forgotten, ends)},
		{"a deleted HARD folder is removed", "I45", "", inOrder(firstHard, deleted, ends)},
	}
}
