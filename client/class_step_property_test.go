package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// This file generates methods that pay with steps and with calls of other keys. It runs each method for several keys at once, and
// kills the worker after the first stored step or yielded item, then after the second, and so on. So kills also hit the middle of
// outer functions and of yielding steps.
//
// A payment has another outcome, duration and receipt each time that it runs. The bank accepts the ID of a step as an idempotency
// key, and the ledger is a stored class. A method returns the receipts that it has got. So the check is the same for all methods:
// the receipts in the results must be exactly the payments that were made.

// The first flatMethods seeds have no inner and no yielding steps.
const generatedMethods, flatMethods = 40, 30

type partKind string

const (
	stepPart     partKind = "step"
	callPart     partKind = "call"
	stepCallPart partKind = "call-in-step"
	// retryPart repeats a step that calls the ledger and can fail afterwards. It takes another step between two rounds.
	retryPart partKind = "retry"
	// innerRetryPart is like retryPart, but the error comes from an inner step. yieldRetryPart yields the receipt before its error.
	innerRetryPart partKind = "inner-retry"
	yieldRetryPart partKind = "yield-retry"
	// outerPart runs its part inside a step. yieldPart does that in a yielding step, and yields the receipts.
	outerPart partKind = "outer"
	yieldPart partKind = "yield"
	// tryPart runs its second part if its first part fails.
	tryPart partKind = "try"
	// queuePart runs its part in the goroutine that all keys share.
	queuePart    partKind = "queue"
	rowPart      partKind = "row"
	parallelPart partKind = "parallel"
)

// part is a part of a generated method.
type part struct {
	kind    partKind
	name    string
	canFail bool
	parts   []part
}

func (p part) String() string {
	if len(p.parts) > 0 {
		return fmt.Sprint(p.kind, p.parts)
	}
	return string(p.kind)
}

// generatePart returns a part that never fails. Parts in a row can have the same name.
func generatePart(r *rand.Rand, name string, depth int) part {
	payment := func(name string, canFail bool) part {
		p := part{kind: []partKind{stepPart, stepPart, callPart, stepCallPart}[r.IntN(4)], name: name, canFail: canFail}
		if r.IntN(3) == 0 {
			return part{kind: queuePart, parts: []part{p}}
		}
		return p
	}
	switch r.IntN(3 + 2*depth) {
	case 0:
		return payment(name, false)
	case 1:
		return part{kind: retryPart, name: name + " retried"}
	case 2:
		return part{kind: tryPart, parts: []part{payment(name+" card", true), generatePart(r, name+" wallet", depth/2)}}
	}
	p := part{kind: []partKind{rowPart, parallelPart}[r.IntN(2)]}
	for i := range 2 + r.IntN(2) {
		child := generatePart(r, name+strconv.Itoa(i), depth-1)
		if p.kind == rowPart && child.kind == stepPart {
			child.name = name
		}
		p.parts = append(p.parts, child)
	}
	return p
}

// nestPart moves some parts of a method into outer and yielding steps. name is unique for each part.
func nestPart(r *rand.Rand, name string, p part) part {
	for i, child := range p.parts {
		p.parts[i] = nestPart(r, name+strconv.Itoa(i), child)
	}
	if p.kind == retryPart {
		p.kind = []partKind{innerRetryPart, yieldRetryPart}[r.IntN(2)]
	}
	if r.IntN(2) == 0 {
		return p
	}
	return part{kind: []partKind{outerPart, yieldPart}[r.IntN(2)], name: name, parts: []part{p}}
}

type ledgerState struct {
	Receipts []string `json:"receipts"`
}

type ledgerEntry struct {
	Name    string
	CanFail bool
}

// shop is one run of a generated method with all its keys.
type shop struct {
	t     *testing.T
	seed  uint64
	book  *limpet.Method[ledgerEntry, string]
	queue chan func()
	// passKillPoint is called after each stored step and each yielded item.
	passKillPoint func()

	mu sync.Mutex
	// runs counts the runs of each payment.
	runs map[string]int
	// charges contains the bank's receipts, and stored the steps with a stored result, both by the ID of the step.
	charges    map[string]string
	stored     map[string]bool
	killPoints int
}

// attemptPayment takes some time, and returns a new receipt or an error.
func (s *shop) attemptPayment(ctx context.Context, name string, canFail bool) (string, error) {
	s.mu.Lock()
	s.runs[name]++
	receipt := fmt.Sprintf("%s #%d", name, s.runs[name])
	s.mu.Unlock()
	hash := fnv.New64()
	_, _ = hash.Write([]byte(receipt))
	r := rand.New(rand.NewPCG(s.seed, hash.Sum64()))
	select {
	case <-time.After(time.Duration(r.Int64N(int64(10 * time.Millisecond)))):
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if canFail && r.IntN(2) == 0 {
		return "", errDeclined
	}
	return receipt, nil
}

var errDeclined = errors.New("declined")

// step takes a step, and checks that its function doesn't run after its result was stored.
func (s *shop) step(ctx context.Context, name string, fn func(ctx context.Context, id string) (string, error)) (string, error) {
	return limpet.Step(ctx, name, func(ctx context.Context) (string, error) {
		return fn(ctx, s.checkUnstored(ctx, name))
	})
}

// checkUnstored returns the ID of a running step, whose result must not be stored.
func (s *shop) checkUnstored(ctx context.Context, name string) string {
	id, err := limpet.StepID(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stored[id] || err != nil {
		s.t.Errorf("the step %q runs after its result was stored, or has no ID: %v", name, err)
	}
	return id
}

// yieldReceipts takes a yielding step that yields the receipts of fn before its error. It returns all that the loop has got.
func (s *shop) yieldReceipts(ctx context.Context, name string, fn func(context.Context) ([]string, error)) (got []string, _ error) {
	for receipt, err := range limpet.YieldingStep(ctx, name, func(ctx context.Context, yield func(string) error) error {
		s.checkUnstored(ctx, name)
		receipts, err := fn(ctx)
		for _, receipt := range receipts {
			if err := yield(receipt); err != nil {
				return err
			}
			s.passKillPoint()
		}
		return err
	}) {
		if err != nil {
			return got, err
		}
		got = append(got, receipt)
	}
	return got, nil
}

func (s *shop) charge(ctx context.Context, id, name string, canFail bool) (string, error) {
	receipt, err := s.attemptPayment(ctx, name, canFail)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.charges[id] == "" && err == nil {
		s.charges[id] = receipt
	}
	if s.charges[id] == "" {
		return "", err
	}
	return s.charges[id], nil
}

// execute runs a part for a key, and returns its receipts.
func (s *shop) execute(ctx context.Context, key string, p part) (receipts []string, err error) {
	var receipt string
	entry := ledgerEntry{key + " " + p.name, p.canFail}
	switch p.kind {
	case stepPart:
		receipt, err = s.step(ctx, p.name, func(ctx context.Context, id string) (string, error) { return s.charge(ctx, id, entry.Name, p.canFail) })
	case callPart:
		receipt, err = s.book.Call(ctx, "ledger", entry)
	case stepCallPart:
		receipt, err = s.step(ctx, p.name, func(ctx context.Context, _ string) (string, error) { return s.book.Call(ctx, "ledger", entry) })
	case retryPart, innerRetryPart, yieldRetryPart:
		return s.retry(ctx, p, entry)
	case outerPart:
		return limpet.Step(ctx, p.name, func(ctx context.Context) ([]string, error) {
			s.checkUnstored(ctx, p.name)
			return s.execute(ctx, key, p.parts[0])
		})
	case yieldPart:
		return s.yieldReceipts(ctx, p.name, func(ctx context.Context) ([]string, error) {
			receipts, err := s.execute(ctx, key, p.parts[0])
			if err != nil {
				return nil, err
			}
			return receipts, nil
		})
	case tryPart:
		if receipts, err = s.execute(ctx, key, p.parts[0]); err != nil && strings.Contains(err.Error(), errDeclined.Error()) {
			return s.execute(ctx, key, p.parts[1])
		}
		return receipts, err
	case queuePart:
		done := make(chan struct{})
		s.queue <- func() { defer close(done); receipts, err = s.execute(ctx, key, p.parts[0]) }
		<-done
		return receipts, err
	case rowPart, parallelPart:
		results, errs := make([][]string, len(p.parts)), make([]error, len(p.parts))
		var branches sync.WaitGroup
		for i, child := range p.parts {
			if run := func() { results[i], errs[i] = s.execute(ctx, key, child) }; p.kind == parallelPart {
				branches.Go(run)
			} else {
				run()
			}
		}
		branches.Wait()
		return slices.Concat(results...), errors.Join(errs...)
	}
	return []string{receipt}, err
}

// retry executes the parts that repeat a step, until a round is confirmed.
func (s *shop) retry(ctx context.Context, p part, entry ledgerEntry) (receipts []string, _ error) {
	for {
		receipt, err := s.round(ctx, p, entry, len(receipts) < 2)
		if receipts = append(receipts, receipt); !errors.Is(err, errDeclined) {
			return receipts, err
		}
		if _, err := s.step(ctx, p.name+" refresh", func(context.Context, string) (string, error) { return "", nil }); err != nil {
			return nil, err
		}
	}
}

// round calls the ledger in a step that can fail afterwards. It also returns the receipt of a declined round.
func (s *shop) round(ctx context.Context, p part, entry ledgerEntry, canFail bool) (receipt string, err error) {
	book := func(ctx context.Context, _ string) (string, error) {
		receipt, err := s.book.Call(ctx, "ledger", entry)
		if err != nil {
			return "", err
		}
		if _, err = s.attemptPayment(ctx, entry.Name+" confirmation", canFail); err != nil {
			return receipt, fmt.Errorf("%s: %w", receipt, err)
		}
		return receipt, nil
	}
	if p.kind == yieldRetryPart {
		items, err := s.yieldReceipts(ctx, p.name, func(ctx context.Context) ([]string, error) {
			receipt, err := book(ctx, "")
			return []string{receipt}, err
		})
		return strings.Join(items, " and "), err
	}
	fn := book
	if p.kind == innerRetryPart {
		fn = func(ctx context.Context, _ string) (string, error) { return s.step(ctx, "book", book) }
	}
	if receipt, err = s.step(ctx, p.name, fn); errors.Is(err, errDeclined) {
		receipt, _, _ = strings.Cut(err.Error(), ":")
	}
	return receipt, err
}

func (s *shop) recordWrite(r *limpetv1.PutStepRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if step := r.GetStep(); step.GetStatus() == limpetv1.MethodStep_DONE {
		s.stored[stepID(r.GetTaskRunId(), fmt.Sprintf("%d:%s", step.GetCount(), step.GetName()))] = true
	}
}

// runShop runs a method, and kills the worker at the kill point with the number killAfter. It reports whether that point exists.
func runShop(t *testing.T, seed uint64, method part, killAfter int) (hasKilled bool) {
	t.Helper()
	s := &shop{t: t, seed: seed, queue: make(chan func()), runs: map[string]int{}, charges: map[string]string{}, stored: map[string]bool{}}
	var cluster *limpettest.Cluster
	var killing sync.WaitGroup
	s.passKillPoint = func() {
		s.mu.Lock()
		s.killPoints++
		kills := s.killPoints == killAfter
		s.mu.Unlock()
		if kills {
			killing.Go(cluster.KillWorker)
			time.Sleep(time.Nanosecond) // virtual time passes only after the kill
		}
	}
	cluster = limpettest.New(t, limpet.WithLogger(slog.New(slog.DiscardHandler)), intercept(func(request, reply any, send func() error) error {
		err := send()
		res, _ := reply.(*limpetv1.PutStepResponse)
		if r, ok := request.(*limpetv1.PutStepRequest); ok && err == nil && !res.GetIsStale() {
			s.recordWrite(r)
			s.passKillPoint()
		}
		return err
	}))
	go func() {
		for job := range s.queue {
			job()
		}
	}()
	defer close(s.queue)
	ledgers := limpet.NewClass(cluster.Client(), "ledger", func() *plainStored[ledgerState] { return new(plainStored[ledgerState]) }, limpet.ClassOptions{})
	s.book = limpet.NewMethod(ledgers, "book", func(l *plainStored[ledgerState], ctx limpet.Context, e ledgerEntry) (string, error) {
		receipt, err := s.attemptPayment(ctx, e.Name, e.CanFail)
		l.State.Receipts = append(l.State.Receipts, receipt)
		return receipt, err
	})
	orders := limpet.NewClass(cluster.Client(), "order", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
	pay := limpet.NewMethod(orders, "pay", func(o *stepper, ctx limpet.Context, _ struct{}) ([]string, error) {
		return s.execute(ctx, o.Key, method)
	})
	cluster.StartWorker(limpet.WithClasses(ledgers, orders))

	keys := []string{"ann", "bob", "dan"}
	results := make([][]string, len(keys))
	var callers sync.WaitGroup
	for i, key := range keys {
		callers.Go(func() {
			var err error
			results[i], err = pay.Call(t.Context(), key, struct{}{})
			if err != nil || slices.ContainsFunc(results[i], func(receipt string) bool { return !strings.HasPrefix(receipt, key) }) {
				t.Errorf("%s got the receipts %q and the error %v, want only own receipts", key, results[i], err)
			}
		})
	}
	callers.Wait()
	killing.Wait()
	ledger, _, err := limpet.ReadState[ledgerState](t.Context(), cluster.Client(), "ledger", "ledger")
	wantNoError(t, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	got, paid := slices.Concat(results...), slices.AppendSeq(ledger.Receipts, maps.Values(s.charges))
	slices.Sort(got)
	if slices.Sort(paid); !slices.Equal(got, paid) {
		t.Errorf("%v with a kill at point %d:\nthe results have the receipts %q,\nbut the payments are         %q", method, killAfter, got, paid)
	}
	return s.killPoints >= killAfter
}

func TestGeneratedMethodsPayOnce(t *testing.T) {
	checkGeneratedMethods(t, func(seed uint64) bool { return seed%4 == 0 })
}

func TestOtherGeneratedMethodsPayOnce_Release(t *testing.T) {
	checkGeneratedMethods(t, func(seed uint64) bool { return seed%4 != 0 })
}

func checkGeneratedMethods(t *testing.T, isSelected func(seed uint64) bool) {
	t.Helper()
	for seed := range uint64(generatedMethods) {
		if !isSelected(seed) {
			continue
		}
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			method := generatePart(r, "p", 2)
			if seed >= flatMethods {
				method = nestPart(r, "outer", method)
			}
			for killAfter, hasKilled := 1, true; hasKilled && !t.Failed(); killAfter++ {
				testkit.Within(t, 10*time.Second, func(t *testing.T) { hasKilled = runShop(t, seed, method, killAfter) })
			}
		})
	}
}
