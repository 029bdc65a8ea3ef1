package logstore

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// Raft's keys in the stable store.
const (
	// TermKey is the key of the current term.
	TermKey = "CurrentTerm"
	// candidateKey is the key of the candidate for which the node has voted last.
	candidateKey = "LastVoteCand"
)

// voteStore hides the candidate for which an earlier process of the node has voted.
//
// Raft stores a vote in two writes: first the term, then the candidate. After a crash between them, the store says that
// the node has voted in the new term for the candidate of an earlier term. Raft would repeat that vote without comparing
// the logs. With a candidate that matches no node, Raft grants no further vote in that term, which is always safe.
type voteStore struct {
	raft.StableStore

	hasVoted atomic.Bool // whether this process has stored a candidate
}

// Set implements raft.StableStore.
func (s *voteStore) Set(key, value []byte) error {
	err := s.StableStore.Set(key, value)
	if err == nil && string(key) == candidateKey {
		s.hasVoted.Store(true)
	}
	return err
}

// Get implements raft.StableStore.
func (s *voteStore) Get(key []byte) ([]byte, error) {
	if string(key) == candidateKey && !s.hasVoted.Load() {
		return []byte("(a vote of an earlier process)"), nil
	}
	return s.StableStore.Get(key)
}

// Term returns the term that Raft has stored, or 0 if it has stored none.
func (s *Store) Term() (uint64, error) {
	term, err := s.Stable.GetUint64([]byte(TermKey))
	if err != nil && !IsMissingKey(err) {
		return 0, fmt.Errorf("read the term: %w", err)
	}
	return term, nil
}

// IsMissingKey reports whether an error of a stable store means that the key was never written. Each store has its own
// error for that, so all errors count except those of a damaged file and of the operating system.
func IsMissingKey(err error) bool {
	return err != nil && !errors.Is(err, ErrDamaged) && !files.HasErrno(err)
}
