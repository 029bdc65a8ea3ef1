package lab

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/check"
)

const (
	racedClass = "raced" // it has no workers
	racePause  = 500 * time.Millisecond
)

// operatorRaces imports a new key at all nodes at the same time, and then deletes it in the same way. Each node reads the key from
// its own disk, and the first command makes the other reads outdated. If the cluster accepted such a read, two requests would succeed.
// Other goroutines may read the fields after run has returned.
type operatorRaces struct {
	imports, deletions int // races in which all nodes have answered
	violations         []check.Violation
}

// run repeats the races until ctx ends.
func (o *operatorRaces) run(ctx context.Context, l *Lab) {
	for n := 0; sleep(ctx, racePause) == nil; n++ {
		key := strconv.Itoa(n)
		if !o.race(ctx, l, key, "imports", importNewKey) {
			continue // an import without an answer could arrive between two deletions
		}
		// Half of the keys stay, because nodes read their disks only for a class with parked keys.
		if o.imports++; o.imports%2 == 0 && o.race(ctx, l, key, "deletions", deleteKey) {
			o.deletions++
		}
	}
}

// racedRequest reports whether it has changed the key. After an error, the outcome is unknown.
type racedRequest func(ctx context.Context, n *node, key string) (hasChanged bool, err error)

// race sends a request to all nodes, and records a violation unless exactly one can have succeeded. It reports whether all have answered.
func (o *operatorRaces) race(ctx context.Context, l *Lab, key, name string, send racedRequest) bool {
	ctx, cancel := context.WithTimeout(l.asAdmin(ctx), requestTimeout)
	defer cancel()
	var winners atomic.Int64
	err := inParallel(l.nodes, func(n *node) error {
		hasChanged, err := send(ctx, n, key)
		if hasChanged {
			winners.Add(1)
		}
		return err
	})
	text := fmt.Sprintf("%s/%s: %d of %d concurrent %s have succeeded, want 1", racedClass, key, winners.Load(), len(l.nodes), name)
	at := l.history.Since(time.Now())
	switch {
	case winners.Load() > 1:
		o.violations = append(o.violations, check.Violation{Invariant: check.Repeated, At: at, Text: text})
	case winners.Load() == 0 && err == nil:
		o.violations = append(o.violations, check.Violation{Invariant: check.Lost, At: at, Text: text})
	}
	return err == nil
}

func importNewKey(ctx context.Context, n *node, key string) (bool, error) {
	_, err := n.admin().ImportStoredKeys(ctx, &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{
		Space: racedClass, Key: key,
		Commit: &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "node", Operation: limpetv1.FieldChange_SET, Value: strconv.Quote(n.name)}}},
	}}})
	if status.Code(err) == codes.FailedPrecondition { // the key exists
		return false, nil
	}
	return err == nil, err
}

func deleteKey(ctx context.Context, n *node, key string) (bool, error) {
	res, err := n.admin().DeleteStoredKeys(ctx, &limpetv1.DeleteStoredKeysRequest{Space: racedClass, Keys: []string{key}})
	return len(res.GetDeleted()) > 0, err
}
