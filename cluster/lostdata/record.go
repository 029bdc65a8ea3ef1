package lostdata

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore"
)

// recordKey is the key of the record in Raft's stable store. It is in the same file as the term and the vote, so a node
// that loses them also loses the record.
const recordKey = "limpet-voter"

// record is the data that a [Voter] keeps on the disk.
type record struct {
	Abstains bool `json:"abstains"`
	// CaughtUpAt is the index of the barrier with which the latest abstention ended. Starts counts the starts of the node.
	// As a pair, they increase with each start, even across the loss of a disk.
	CaughtUpAt uint64 `json:"caught_up_at"`
	Starts     uint64 `json:"starts"`
	// Marks contains the progress of the other nodes, by name.
	Marks map[string]mark `json:"marks"`
}

// mark is the progress that another node has reported. The node can report less after a restart only if it has lost data.
type mark struct {
	Incarnation string `json:"incarnation"`
	CaughtUpAt  uint64 `json:"caught_up_at"`
	Starts      uint64 `json:"starts"`
	// Commit is the index of the newest entry that the node had and knew to be committed. Entries after it can be truncated.
	Commit uint64 `json:"commit"`
}

// isAheadOf reports whether the node of a report has started with less data than it had reported before.
func (m mark) isAheadOf(r *limpetv1.ProgressReport) bool {
	if r.GetIncarnation() == m.Incarnation || r.GetConfirmed() {
		return false
	}
	repeatsStart := cmp.Or(cmp.Compare(r.GetCaughtUpAt(), m.CaughtUpAt), cmp.Compare(r.GetStarts(), m.Starts)) <= 0
	return repeatsStart || r.GetStartIndex() < m.Commit
}

// updated returns the mark after a report that it isn't ahead of.
func (m mark) updated(r *limpetv1.ProgressReport) mark {
	next := mark{Incarnation: r.GetIncarnation(), CaughtUpAt: r.GetCaughtUpAt(), Starts: r.GetStarts(), Commit: r.GetCommit()}
	if !r.GetConfirmed() { // a restarted node knows no commit until a leader tells it
		next.Commit = max(next.Commit, m.Commit)
	}
	return next
}

// readRecord reads the record. Earlier releases wrote none, so without a record, the node abstains only if Raft has
// stored no term either.
func readRecord(stable raft.StableStore, term uint64) (record, error) {
	r := record{Abstains: term == 0}
	raw, err := stable.Get([]byte(recordKey))
	isEmpty := err == nil && len(raw) == 0
	switch {
	case logstore.IsMissingKey(err), isEmpty:
	case err != nil:
		return r, fmt.Errorf("read whether this node may vote: %w", err)
	default:
		if err := json.Unmarshal(raw, &r); err != nil {
			return r, logstore.MarkDamaged(fmt.Errorf("read whether this node may vote: %w", err))
		}
	}
	if r.Marks == nil {
		r.Marks = map[string]mark{}
	}
	return r, nil
}

// save writes the record. If change isn't nil, it modifies the record, and other goroutines see the result only after
// it is on the disk.
func (v *Voter) save(change func(*record)) error {
	v.saveLock <- struct{}{}
	defer func() { <-v.saveLock }()
	v.mu.Lock()
	r := v.record
	r.Marks = maps.Clone(r.Marks)
	v.isUnsaved, v.hasNewMarks = false, false
	v.mu.Unlock()
	if change != nil {
		change(&r)
	}
	err := writeRecord(v.cfg.Stable, r)
	v.mu.Lock()
	defer v.mu.Unlock()
	if err != nil {
		v.isUnsaved = true
	} else if change != nil {
		change(&v.record)
	}
	return err
}

func writeRecord(stable raft.StableStore, r record) error {
	raw, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return stable.Set([]byte(recordKey), raw)
}

// WasAbstaining reports whether a stopped node had not caught up yet, so that its log may lack committed entries. term
// is the term that Raft has stored.
func WasAbstaining(stable raft.StableStore, term uint64) (bool, error) {
	r, err := readRecord(stable, term)
	return r.Abstains, err
}

// Reset declares the data of a stopped node complete, and deletes the progress of the other nodes. It is for the nodes
// of a recovered cluster, whose log can be shorter than the logs of the lost nodes.
func Reset(stable raft.StableStore) error { return writeRecord(stable, record{}) }
