package workerdisk

// This file removes all folders of deleted keys, also those that the cluster doesn't know: the folders that a key has left behind,
// or that a restore has lost. So each disk reads all deletions of its tenant, in the order of their fences.

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// deletionProgress is valid for one era of one home. A new process begins again, because repeating a deletion changes nothing.
type deletionProgress struct {
	mu    sync.Mutex
	home  string
	era   int64
	fence int64 // of the latest deletion that was read
	// unfinished contains the deletions whose folders an instance still had.
	unfinished []*limpetv1.DeletedKey
}

func (p *deletionProgress) position() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.fence
}

// removeFoldersOfDeletedKeys handles the response to a request for the deletions after a fence. It reports whether more can follow.
func (d *Disk) removeFoldersOfDeletedKeys(ctx context.Context, after int64, response *limpetv1.CheckFoldersResponse) (hasMore bool) {
	p := &d.deletions
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.home != response.GetHome() || p.era != response.GetEra() { // a restore can have undone the unfinished deletions
		p.home, p.era, p.fence, p.unfinished = response.GetHome(), response.GetEra(), 0, nil
	}
	if p.fence != after {
		return true
	}
	keys := response.GetDeletedKeys()
	p.unfinished = slices.DeleteFunc(append(p.unfinished, keys...), func(k *limpetv1.DeletedKey) bool { return d.removeFoldersOfKey(ctx, p.home, k) })
	if len(keys) > 0 {
		p.fence = keys[len(keys)-1].GetFence()
	}
	return len(keys) > 0
}

// removeFoldersOfKey reports whether the disk has no folder from before the key's deletion anymore. A folder with a damaged record
// stays, because it can be from a later time.
func (d *Disk) removeFoldersOfKey(ctx context.Context, home string, key *limpetv1.DeletedKey) (isDone bool) {
	if !hashPattern.MatchString(key.GetHash()) {
		return true
	}
	dir := keyDir{d, home, key.GetHash()}
	if info, err := os.Lstat(dir.path()); err != nil || !info.IsDir() {
		return err == nil || errors.Is(err, fs.ErrNotExist)
	}
	records, err := dir.readAll()
	d.reportFailure(dir.path(), err)
	isOlder := func(r record) bool { return !r.isDamaged && r.Fence < key.GetFence() }
	isDone = err == nil
	for _, r := range records {
		if isOlder(r) && !(localFolder{r, dir}).removeIf(ctx, isOlder) {
			isDone = false
		}
	}
	return isDone
}
