package admin

import (
	"maps"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// maxWaitingAge limits how long a list of waiting task runs is cached.
	maxWaitingAge = 2 * time.Second
	// minDurationToCache is the time below which the node creates a list again for each request, instead of caching it.
	minDurationToCache = 5 * time.Millisecond
)

// waitingListKey contains the parameters of a request for a list of waiting task runs. It is the key of the cache.
type waitingListKey struct {
	tenant state.TenantID
	code   string
	limit  int
}

type cachedWaitingList struct {
	expiresAt time.Time
	answer    *limpetv1.ListWaitingResponse // shared by several callers, so it must not be changed
}

// waitingListCache caches the latest lists of waiting task runs, because each open dashboard requests one every second.
// Only one list is created at a time.
type waitingListCache struct {
	mu    sync.Mutex
	lists map[waitingListKey]cachedWaitingList
}

func (w *waitingListCache) get(of waitingListKey, list func() *limpetv1.ListWaitingResponse) *limpetv1.ListWaitingResponse {
	w.mu.Lock()
	defer w.mu.Unlock()
	began := time.Now()
	if kept, ok := w.lists[of]; ok && began.Before(kept.expiresAt) {
		return kept.answer
	}
	maps.DeleteFunc(w.lists, func(_ waitingListKey, old cachedWaitingList) bool { return !began.Before(old.expiresAt) })
	answer := list()
	now := time.Now()
	if took := now.Sub(began); took > minDurationToCache {
		if w.lists == nil {
			w.lists = map[waitingListKey]cachedWaitingList{}
		}
		w.lists[of] = cachedWaitingList{now.Add(min(maxWaitingAge, countReuseFactor*took)), answer}
	}
	return answer
}
