package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/url"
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
// the receipts of the last attempt must be exactly the payments that were made. That attempt is one run without a kill, so no
// fallback can have paid beside its primary. And no function with AtMostOnce may begin twice.

// The first flatMethods seeds have no inner and no yielding steps. The seeds from reliableMethods on have methods that fail.
const generatedMethods, reliableMethods, flatMethods = 88, 40, 30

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
	// oncePart pays in a step with AtMostOnce, and asks the bank after an interruption.
	oncePart partKind = "once"
	// deadlinePart and cancelPart are like tryPart, but give up on their first part: after a time, or when another step has ended.
	deadlinePart partKind = "deadline"
	cancelPart   partKind = "cancel"
	// loopPart pays for two things with one name, and goes on after an error, so the library must refuse it then.
	loopPart partKind = "loop"
	// failPart fails the first time. Nothing catches its error, so the method needs a retry, or the timer another try.
	failPart partKind = "fail"
	// outerRetryPart runs its part inside a step, and retries that step once.
	outerRetryPart partKind = "outer-retry"
	// deepPart runs its part in a method of another key, which has no retries.
	deepPart partKind = "deep"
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

// generateFailingPart returns a row of payments, between which the method fails. depth limits the keys and the outer steps.
func generateFailingPart(r *rand.Rand, name string, depth int) part {
	payment := part{kind: []partKind{stepPart, oncePart, callPart, stepCallPart}[r.IntN(4)], name: name + " card", canFail: true}
	first := part{kind: tryPart, parts: []part{payment, {kind: []partKind{stepPart, oncePart, callPart}[r.IntN(3)], name: name + " wallet"}}}
	if payment.kind == stepPart || payment.kind == oncePart {
		first.kind, first.name = []partKind{tryPart, deadlinePart, cancelPart}[r.IntN(3)], name
	}
	if first.name != "" && first.parts[1].kind != callPart && r.IntN(3) == 0 { // the second run of a function would make new calls
		first = part{kind: outerRetryPart, name: name + " tool", parts: []part{{kind: rowPart, parts: []part{first, {kind: failPart, name: name + " tool"}}}}}
	} else if r.IntN(3) == 0 {
		first = part{kind: parallelPart, parts: []part{first, {kind: oncePart, name: name + " fee"}, generatePart(r, name+" other", 0)}}
	}
	last := part{kind: failPart, name: name}
	if depth > 0 {
		last = part{kind: []partKind{deepPart, deepPart, outerPart}[r.IntN(3)], name: name + " deep", parts: []part{generateFailingPart(r, name+"'", depth-1)}}
	}
	return part{kind: rowPart, parts: []part{first, last}}
}

// find returns the part of a kind with a name, and reports whether it exists.
func (p part) find(kind partKind, name string) (part, bool) {
	for _, child := range p.parts {
		if found, ok := child.find(kind, name); ok {
			return found, true
		}
	}
	return p, p.kind == kind && p.name == name
}

// trial is a generated method, and the way in which it is called and interrupted.
type trial struct {
	seed   uint64
	method part
	// isTimer is true if a timer calls the method. cancels is true if its tries are cancelled instead of losing their worker.
	isTimer, cancels bool
}

func generateTrial(seed uint64) trial {
	r := rand.New(rand.NewPCG(seed, 0))
	if seed < reliableMethods {
		method := generatePart(r, "p", 2)
		if seed >= flatMethods {
			method = nestPart(r, "outer", method)
		}
		return trial{seed: seed, method: method}
	}
	trial := trial{seed: seed, method: generateFailingPart(r, "p", r.IntN(3)), isTimer: seed%3 == 0, cancels: seed%6 == 0}
	if seed%3 == 1 {
		trial.method.parts = append(trial.method.parts, part{kind: loopPart, name: "refund"})
	}
	return trial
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
	trial trial
	book  *limpet.Method[ledgerEntry, string]
	// help executes the deepPart with the name of its argument.
	help  *limpet.Method[string, []string]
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
	// results contains the receipts of each key's latest attempt, and tries the IDs of the runs of timers.
	results map[string][]string
	tries   []string
	// callIDs contains the ID of each run's call.
	callIDs map[string]string
}

// attemptPayment takes some time, and returns a new receipt or an error.
func (s *shop) attemptPayment(ctx context.Context, name string, canFail bool) (string, error) {
	receipt := fmt.Sprintf("%s #%d", name, s.countRun(name))
	hash := fnv.New64()
	_, _ = hash.Write([]byte(receipt))
	r := rand.New(rand.NewPCG(s.trial.seed, hash.Sum64()))
	select {
	case <-time.After(time.Duration(r.Int64N(int64(10 * time.Millisecond)))):
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if canFail && r.IntN(2) == 0 {
		return "", []error{errDeclined, &bankError{errDeclined}, &url.Error{Op: "Post", URL: "bank", Err: errDeclined}}[r.IntN(3)]
	}
	return receipt, nil
}

func (s *shop) countRun(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runs[name]++
	return s.runs[name]
}

var errDeclined = errors.New("declined")

type bankError struct{ cause error }

func (e *bankError) Error() string { return "the bank has " + e.cause.Error() }
func (e *bankError) Unwrap() error { return e.cause }

// step takes a step, and checks that its function doesn't run after its result was stored.
func (s *shop) step(ctx context.Context, name string, fn func(ctx context.Context, id string) (string, error), opts ...limpet.StepOption) (string, error) {
	return limpet.Step(ctx, name, func(ctx context.Context) (string, error) {
		return fn(ctx, s.checkUnstored(ctx, name))
	}, opts...)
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
	}, limpet.Retry()) {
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
	case outerPart, outerRetryPart:
		fn := func(ctx context.Context) ([]string, error) {
			s.checkUnstored(ctx, p.name)
			return s.execute(ctx, key, p.parts[0])
		}
		if receipts, err = limpet.Step(ctx, p.name, fn); err != nil && p.kind == outerRetryPart {
			return limpet.Step(ctx, p.name, fn, limpet.Retry())
		}
		return receipts, err
	case yieldPart:
		return s.yieldReceipts(ctx, p.name, func(ctx context.Context) ([]string, error) {
			receipts, err := s.execute(ctx, key, p.parts[0])
			if err != nil {
				return nil, err
			}
			return receipts, nil
		})
	case oncePart:
		return s.payOnce(ctx, entry, p.name)
	case tryPart, deadlinePart, cancelPart:
		return s.tryFirst(ctx, key, p)
	case loopPart:
		return s.refundTwo(ctx, entry, p.name)
	case failPart:
		return nil, errorIf(s.countRun(entry.Name+" failure") == 1)
	case deepPart:
		return s.help.Call(ctx, key+" "+p.name, p.name)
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
			} else if run(); errs[i] != nil {
				break
			}
		}
		branches.Wait()
		return slices.Concat(results...), errors.Join(errs...)
	}
	return []string{receipt}, err
}

// tryFirst executes the second part if the first one is declined or given up.
func (s *shop) tryFirst(ctx context.Context, key string, p part) ([]string, error) {
	limit := time.Hour
	if p.kind == deadlinePart {
		limit = 5 * time.Millisecond
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var rival sync.WaitGroup
	if p.kind == cancelPart {
		rival.Go(func() {
			defer cancel()
			_, _ = s.step(ctx, p.name+" stop", func(ctx context.Context, _ string) (string, error) {
				return s.attemptPayment(ctx, key+" "+p.name+" stop", false)
			})
		})
	}
	receipts, err := s.execute(limited, key, p.parts[0])
	isGivenUp := limited.Err() != nil && errors.Is(err, limited.Err())
	if rival.Wait(); err != nil && (isGivenUp || strings.Contains(err.Error(), errDeclined.Error())) {
		return s.execute(ctx, key, p.parts[1])
	}
	return receipts, err
}

// payOnce returns no receipt if its step was interrupted before the payment.
func (s *shop) payOnce(ctx context.Context, entry ledgerEntry, name string) ([]string, error) {
	receipt, err := s.step(ctx, name, func(ctx context.Context, id string) (string, error) {
		if s.countRun(entry.Name+" beginning") > 1 {
			s.t.Errorf("%s has AtMostOnce, but begins twice", entry.Name)
		}
		return s.charge(ctx, id, entry.Name, entry.CanFail)
	}, limpet.AtMostOnce())
	if interrupted, ok := errors.AsType[*limpet.StepInterruptedError](err); ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		receipt, err = s.charges[interrupted.ID], nil
	}
	if receipt == "" {
		return nil, err
	}
	return []string{receipt}, err
}

// refundTwo executes a loopPart.
func (s *shop) refundTwo(ctx context.Context, entry ledgerEntry, name string) (receipts []string, _ error) {
	for _, order := range []string{entry.Name + " first", entry.Name + " second"} {
		receipt, err := s.step(ctx, name, func(ctx context.Context, id string) (string, error) { return s.charge(ctx, id, order, true) })
		if err != nil {
			continue
		}
		if receipts = append(receipts, receipt); !strings.HasPrefix(receipt, order) {
			s.t.Errorf("%s has got the receipt %q", order, receipt)
		}
	}
	return receipts, nil
}

// retry executes the parts that repeat a step, until a round is confirmed.
func (s *shop) retry(ctx context.Context, p part, entry ledgerEntry) (receipts []string, _ error) {
	for {
		receipt, err := s.round(ctx, p, entry, len(receipts) < 2)
		if receipts = append(receipts, receipt); !errors.Is(err, errDeclined) {
			return slices.Compact(receipts), err // all rounds find one call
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
	if receipt, err = s.step(ctx, p.name, fn, limpet.Retry()); errors.Is(err, errDeclined) {
		receipt, _, _ = strings.Cut(err.Error(), ":")
	}
	return receipt, err
}

func (s *shop) recordWrite(r *limpetv1.PutStepRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if step := r.GetStep(); step.GetStatus() == limpetv1.MethodStep_DONE {
		s.stored[stepID(s.callIDs[r.GetTaskRunId()], fmt.Sprintf("%d:%s", step.GetCount(), step.GetName()))] = true
	}
}

// runMethod executes a part as the method of a key.
func (s *shop) runMethod(ctx limpet.Context, key string, p part) ([]string, error) {
	s.mu.Lock()
	s.callIDs[ctx.RunID()] = limpet.CallID(ctx)
	s.mu.Unlock()
	return s.execute(ctx, key, p)
}

// declare returns the classes of the shop, and the method that starts the trial for a key.
func (s *shop) declare(client *limpet.Client) (limpet.WorkerOption, *limpet.Method[struct{}, struct{}]) {
	ledgers := limpet.NewClass(client, "ledger", func() *plainStored[ledgerState] { return new(plainStored[ledgerState]) }, limpet.ClassOptions{})
	s.book = limpet.NewMethod(ledgers, "book", func(l *plainStored[ledgerState], ctx limpet.Context, e ledgerEntry) (string, error) {
		receipt, err := s.attemptPayment(ctx, e.Name, e.CanFail)
		l.State.Receipts = append(l.State.Receipts, receipt)
		return receipt, err
	})
	orders := limpet.NewClass(client, "order", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
	s.help = limpet.NewMethod(orders, "help", func(o *stepper, ctx limpet.Context, name string) ([]string, error) {
		p, _ := s.trial.method.find(deepPart, name)
		return s.runMethod(ctx, o.Key, p.parts[0])
	})
	retries := int32(1)
	if s.trial.isTimer {
		retries = 0
	}
	pay := limpet.NewMethod(orders, "pay", func(o *stepper, ctx limpet.Context, _ struct{}) (struct{}, error) {
		s.mu.Lock()
		s.tries = append(s.tries, ctx.RunID())
		s.mu.Unlock()
		receipts, err := s.runMethod(ctx, o.Key, s.trial.method)
		s.mu.Lock()
		defer s.mu.Unlock()
		if ctx.Err() == nil {
			s.results[o.Key] = receipts
		}
		return struct{}{}, err
	}, limpet.WithRetries(retries))
	if !s.trial.isTimer {
		return limpet.WithClasses(ledgers, orders), pay
	}
	plan := limpet.NewMethod(orders, "plan", func(_ *stepper, ctx limpet.Context, _ struct{}) (struct{}, error) {
		return struct{}{}, pay.SetTimer(ctx, "pay", time.Second, struct{}{})
	})
	return limpet.WithClasses(ledgers, orders), plan
}

// interrupt kills the worker, or cancels the running tries of the timers.
func (s *shop) interrupt(cluster *limpettest.Cluster) {
	if !s.trial.cancels {
		cluster.KillWorker()
		return
	}
	s.mu.Lock()
	tries := slices.Clone(s.tries)
	s.mu.Unlock()
	wantNoError(s.t, cluster.Client().Cancel(s.t.Context(), tries...))
}

// runShop runs a trial, and interrupts it at the kill point with the number killAfter. It reports whether that point exists.
func runShop(t *testing.T, trial trial, killAfter int) (hasKilled bool) {
	t.Helper()
	s := &shop{
		t: t, trial: trial, queue: make(chan func()), runs: map[string]int{}, charges: map[string]string{}, stored: map[string]bool{},
		results: map[string][]string{}, callIDs: map[string]string{},
	}
	var cluster *limpettest.Cluster
	var killing sync.WaitGroup
	s.passKillPoint = func() {
		s.mu.Lock()
		s.killPoints++
		kills := s.killPoints == killAfter
		s.mu.Unlock()
		if kills {
			killing.Go(func() { s.interrupt(cluster) })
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
	classes, begin := s.declare(cluster.Client())
	cluster.StartWorker(classes)

	keys := []string{"ann", "bob", "dan"}
	_, hasLoop := trial.method.find(loopPart, "refund")
	var callers sync.WaitGroup
	for _, key := range keys {
		callers.Go(func() {
			_, err := begin.Call(t.Context(), key, struct{}{})
			if failed, _ := errors.AsType[*limpet.RunError](err); err != nil && (!hasLoop || failed.Code != limpet.CodeStepRefused || !strings.Contains(failed.Message, `"refund"`)) {
				t.Errorf("%s got the error %v", key, err)
			}
		})
	}
	callers.Wait()
	cluster.Advance(time.Minute)
	killing.Wait()
	ledger, _, err := limpet.ReadState[ledgerState](t.Context(), cluster.Client(), "ledger", "ledger")
	wantNoError(t, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	var got []string
	for _, key := range keys {
		isForeign := func(receipt string) bool { return !strings.HasPrefix(receipt, key) }
		if got = append(got, s.results[key]...); slices.ContainsFunc(s.results[key], isForeign) || len(cluster.Timers("order", key)) > 0 {
			t.Errorf("%s has the receipts %q and the timers %v, want only own receipts", key, s.results[key], cluster.Timers("order", key))
		}
	}
	paid := slices.AppendSeq(ledger.Receipts, maps.Values(s.charges))
	slices.Sort(got)
	if slices.Sort(paid); !slices.Equal(got, paid) {
		t.Errorf("%v with a kill at point %d:\nthe results have the receipts %q,\nbut the payments are         %q", trial.method, killAfter, got, paid)
	}
	return s.killPoints >= killAfter
}

func TestGeneratedMethodsPayOnce(t *testing.T) {
	checkGeneratedMethods(t, func(seed uint64) bool { return seed%8 == 0 })
}

func TestOtherGeneratedMethodsPayOnce_Release(t *testing.T) {
	checkGeneratedMethods(t, func(seed uint64) bool { return seed%8 != 0 })
}

func checkGeneratedMethods(t *testing.T, isSelected func(seed uint64) bool) {
	t.Helper()
	for seed := range uint64(generatedMethods) {
		if !isSelected(seed) {
			continue
		}
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			trial := generateTrial(seed)
			for killAfter, hasKilled := 1, true; hasKilled && !t.Failed(); killAfter++ {
				testkit.Within(t, 10*time.Second, func(t *testing.T) { hasKilled = runShop(t, trial, killAfter) })
			}
		})
	}
}
