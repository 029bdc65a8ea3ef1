package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

// listStore is the users' database in the scenario "classes". Like the table in docs/classes/classes.md, it has a row for each
// key. POST /load raises the row's fence and returns the row. POST /save replaces the row if the fences are equal, and
// answers 409 otherwise. The bodies are a [storedList].
type listStore struct {
	ignoresFence bool

	mu    sync.Mutex
	rows  map[[2]string]*storeRow // by class and key
	traps []*writeTrap
}

type storedList struct {
	Worker   string `json:"worker"`
	Class    string `json:"class"`
	Key      string `json:"key"`
	Fence    int64  `json:"fence"`
	List     []int  `json:"list"`
	LastCall string `json:"last_call"`
}

type storeRow struct {
	fence    int64
	list     []int
	lastCall string
	writes   int // number of accepted writes
	late     []lateWrite
}

// lateWrite is a write that is still on its way. It arrives before the first load that finds dueWrites in its row.
type lateWrite struct {
	storedList

	dueWrites int
}

// writeTrap catches the next write of a key, or of any key of the class if key is empty. The write gets no answer.
type writeTrap struct {
	class, key string
	// If isLate is false, the write takes effect at once. Otherwise, it arrives at the worst moment: after the number of
	// other writes in overtakers, and just before a load. Then no instance can repair the row from its memory.
	isLate     bool
	overtakers int

	caught chan storedList
}

func newListStore(ignoresFence bool) *listStore {
	return &listStore{ignoresFence: ignoresFence, rows: map[[2]string]*storeRow{}}
}

// serve serves the store at a free port of an IP address until ctx ends, and returns its URL.
func (s *listStore) serve(ctx context.Context, addr string) (string, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(addr, "0"))
	if err != nil {
		return "", fmt.Errorf("start the store: %w", err)
	}
	server := &http.Server{Handler: s, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	context.AfterFunc(ctx, func() { _ = server.Close() })
	return "http://" + listener.Addr().String(), nil
}

func (s *listStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var request storedList
	body, err := io.ReadAll(r.Body)
	if err != nil || json.Unmarshal(body, &request) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	answer := storedList{}
	if r.URL.Path == "/load" {
		answer = s.load(request)
	} else if isAccepted, isCaught := s.save(request); isCaught {
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	} else if !isAccepted {
		w.WriteHeader(http.StatusConflict)
	}
	_ = json.NewEncoder(w).Encode(answer) // fails if the worker is gone
}

// row returns the row of a request, and creates it if necessary. The caller must hold s.mu.
func (s *listStore) row(request storedList) *storeRow {
	id := [2]string{request.Class, request.Key}
	if s.rows[id] == nil {
		s.rows[id] = &storeRow{}
	}
	return s.rows[id]
}

func (s *listStore) load(request storedList) storedList {
	s.mu.Lock()
	defer s.mu.Unlock()
	row := s.row(request)
	row.late = slices.DeleteFunc(row.late, func(write lateWrite) bool {
		isDue := row.writes >= write.dueWrites
		if isDue {
			s.apply(row, write.storedList)
		}
		return isDue
	})
	row.fence = max(row.fence, request.Fence)
	return storedList{List: append([]int{}, row.list...), LastCall: row.lastCall}
}

func (s *listStore) save(write storedList) (isAccepted, isCaught bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	row := s.row(write)
	i := slices.IndexFunc(s.traps, func(t *writeTrap) bool { return t.class == write.Class && (t.key == "" || t.key == write.Key) })
	if i < 0 {
		return s.apply(row, write), false
	}
	trap := s.traps[i]
	s.traps = slices.Delete(s.traps, i, i+1)
	trap.caught <- write
	if trap.isLate {
		row.late = append(row.late, lateWrite{write, row.writes + trap.overtakers})
		return false, true
	}
	return s.apply(row, write), true
}

// apply stores a write unless its fence is wrong, and reports whether it did. The caller must hold s.mu.
func (s *listStore) apply(row *storeRow, write storedList) bool {
	if write.Fence != row.fence && !s.ignoresFence {
		return false
	}
	row.list, row.lastCall = write.List, write.LastCall
	row.writes++
	return true
}

// setTrap adds a trap. The caller must pass the result to [listStore.awaitWrite].
func (s *listStore) setTrap(trap writeTrap) *writeTrap {
	s.mu.Lock()
	defer s.mu.Unlock()
	trap.caught = make(chan storedList, 1)
	s.traps = append(s.traps, &trap)
	return &trap
}

// awaitWrite returns the write that a trap has caught. If none arrives within patience, it removes the trap.
func (s *listStore) awaitWrite(ctx context.Context, trap *writeTrap, patience time.Duration) (write storedList, ok bool) {
	select {
	case write = <-trap.caught:
		return write, true
	case <-time.After(patience):
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.traps = slices.DeleteFunc(s.traps, func(t *writeTrap) bool { return t == trap })
	return write, false
}
