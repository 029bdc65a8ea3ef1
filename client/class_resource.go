package limpet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// This file claims the amount of a resource for an instance. The cluster has the rules for placement and eviction.
//
//	final fence --> amount function --> claim --> folder, ports, newInstance, Load --> methods --> Close --> close the ports
//
// The claim comes before the folder and the ports, because the cluster can refuse it, and the key then leaves without a free run.
// That is the usual way in which a key finds a worker with room, so it isn't logged.

// maxUnits limits amounts and totals, in the user's unit.
const maxUnits = limpetv1.MaxAmount / limpetv1.AmountsPerUnit

// maxAmountWait limits the wait for an amount that is still held in this process. Only a failed load sends the key to another
// worker. A call that times out leaves it here.
const maxAmountWait = 20 * time.Second

var resourceNamePattern = regexp.MustCompile(fmt.Sprintf(`^[A-Za-z0-9_]{1,%d}$`, limpetv1.MaxResourceNameBytes))

// Resource declares that each instance needs an amount of something that workers have, such as the memory of a GPU; see
// [WithResources]. A key goes only to a worker that has its amount free, and the cluster evicts other keys to make room.
//
// Declare it as an exported field of any class. A class can have one resource. Set the amount with the tag amount if all keys need
// the same, or else with [Class.SetAmount]. It is above 0 and at most 1e12, in a unit of your choice, and is rounded up to thousandths.
//
//	type Model struct {
//		limpet.Instance
//		GPU limpet.Resource `amount:"14"`
//	}
//
// The resource's name is the field's name with its leading capitals in lower case, so GPU is "gpu". The tag resource sets another name,
// of 1 to 32 ASCII letters, digits and underscores. A worker's classes with the same name share its total.
//
// An instance holds its amount from before Load until Close has returned and the processes of its ports have ended. Limpet only counts
// amounts, and doesn't measure what an instance uses.
type Resource struct{ units float64 }

// Amount returns the instance's amount, before rounding. It panics unless a worker has loaded the instance.
func (r Resource) Amount() float64 {
	if r.units == 0 {
		panic("limpet: this Resource belongs to no key: declare it as a field of a class, " +
			"use it only in methods and hooks, and don't assign to it")
	}
	return r.units
}

// SetAmount sets the function that returns how much of the class's [Resource] a key needs. Call it before [NewWorker].
//
// A worker calls the function before each load, also for a key that then goes to another worker, and for different keys in parallel.
// An error, a panic or an invalid amount fails the attempt like an error of Load.
func (c *Class[T]) SetAmount(amountOf func(ctx Context, key string) (float64, error)) {
	switch {
	case c.resource == nil:
		c.problems = append(c.problems, errors.New("SetAmount needs a valid field of the type limpet.Resource"))
	case amountOf == nil:
		c.problems = append(c.problems, errors.New("the argument of SetAmount is nil: must be a function that returns the amount of a key"))
	case c.resource.amountOf != nil:
		c.problems = append(c.problems, fmt.Errorf("the Resource in the field %s has two amounts: use either the tag amount, or one call of SetAmount", c.resource.field))
	default:
		c.resource.amountOf = amountOf
	}
}

// WithResources sets how much the worker has of each resource, such as {"gpu": 24}; see [Resource]. A total is from 0 to 1e12, and
// is rounded down to thousandths. The worker gets no keys of a class whose resource it lacks.
func WithResources(totals map[string]float64) WorkerOption {
	return func(w *Worker) { maps.Copy(w.resourceTotals, totals) }
}

// resourceField is the field of an instance whose type is [Resource].
type resourceField struct {
	field, name string
	index       []int
	// amountOf is nil until the tag amount or SetAmount has set it.
	amountOf func(ctx Context, key string) (float64, error)
}

// findResourceField returns the resource of instances of the type t, or nil. It also searches embedded structs.
func findResourceField(t reflect.Type) (resource *resourceField, _ error) {
	if t = jsontype.WithoutPointers(t); t.Kind() != reflect.Struct {
		return nil, nil //nolint:nilnil // the class has no resource
	}
	for _, f := range reflect.VisibleFields(t) {
		if jsontype.WithoutPointers(f.Type) != reflect.TypeFor[Resource]() {
			continue
		}
		found, err := readResourceTags(f)
		switch unsettable := checkSettable(t, f); {
		case unsettable != nil:
			err = unsettable
		case resource != nil:
			err = fmt.Errorf("the class also has the resource %s, but the limit is one: keep the scarcest resource", resource.field)
		}
		if err != nil {
			return nil, fmt.Errorf("the Resource in the field %s: %w", f.Name, err)
		}
		resource = found
	}
	return resource, nil
}

func readResourceTags(f reflect.StructField) (*resourceField, error) {
	resource := &resourceField{field: f.Name, name: nameOfField(f, "resource"), index: f.Index}
	if text, hasAmount := f.Tag.Lookup("amount"); hasAmount {
		units, err := strconv.ParseFloat(text, 64)
		if err != nil || !isValidAmount(units) {
			return nil, fmt.Errorf("the tag amount is %q: must be a number above 0 and at most 1e12, without a unit", text)
		}
		resource.amountOf = func(Context, string) (float64, error) { return units, nil }
	}
	return resource, checkResourceName(resource.name)
}

func checkResourceName(name string) error {
	if !resourceNamePattern.MatchString(name) {
		return fmt.Errorf("the resource's name is %q: must be 1 to %d ASCII letters, digits and underscores", name, limpetv1.MaxResourceNameBytes)
	}
	return nil
}

// checkAmountIsSet returns an error if the class has a resource without an amount.
func (c *class) checkAmountIsSet() error {
	if c.resource != nil && c.resource.amountOf == nil {
		return fmt.Errorf(`the Resource in the field %s has no amount: add a tag such as amount:"14", or call SetAmount`, c.resource.field)
	}
	return nil
}

// isValidAmount is false for NaN.
func isValidAmount(units float64) bool { return units > 0 && units <= maxUnits }

// toThousandths converts a number from the user's unit, with math.Ceil or math.Floor. It rounds to millionths first, so that 0.1+0.2
// is 300. It converts the whole part separately, because the millionths of a large number aren't exact in a float64.
func toThousandths(units float64, round func(float64) float64) int64 {
	const millionthsPerUnit = 1e6
	whole, fraction := math.Modf(units)
	return int64(whole)*limpetv1.AmountsPerUnit + int64(round(math.Round(fraction*millionthsPerUnit)*limpetv1.AmountsPerUnit/millionthsPerUnit))
}

// resourcePool is a resource of one worker. Its amounts are in thousandths.
type resourcePool struct {
	total int64
	sets  []*instanceSet
	// isUnlimited is true in a fake cluster.
	isUnlimited bool

	mu sync.Mutex
	// held is the sum for the instances in this process. It also includes instances whose keys have left without a free run.
	held int64
	// released is closed and replaced whenever held shrinks.
	released chan struct{}
}

// tryHold holds an amount, and returns nil. If the amount isn't free, it returns a channel that is closed at the next release.
func (p *resourcePool) tryHold(amount int64) (released <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held+amount > p.total && !p.isUnlimited {
		return p.released
	}
	p.held += amount
	return nil
}

func (p *resourcePool) release(amount int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held -= amount
	close(p.released)
	p.released = make(chan struct{})
}

// startSweeps closes the unused instances whose keys have left, in the background, because a Close may never return. It returns
// a channel that is closed when the sweeps of all classes have ended.
func (p *resourcePool) startSweeps(ctx context.Context) <-chan struct{} {
	swept := make(chan struct{})
	go func() {
		defer close(swept)
		var sweeps sync.WaitGroup
		for _, set := range p.sets {
			sweeps.Go(func() { set.sweep(ctx, 0) })
		}
		sweeps.Wait()
	}()
	return swept
}

// shortageError describes why an amount of the resource isn't free after maxAmountWait.
func (p *resourcePool) shortageError(name string, amount int64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	units := func(thousandths int64) string {
		return strconv.FormatFloat(float64(thousandths)/limpetv1.AmountsPerUnit, 'f', -1, 64)
	}
	return fmt.Errorf("it has waited %v s for %s of the resource %s, but %s of the worker's total of %s is still held by other keys; "+
		"look for a method or hook that doesn't return", maxAmountWait.Seconds(), units(amount), name, units(p.held), units(p.total))
}

// addResources checks the worker's totals, and creates a pool for each resource that one of its classes declares.
func (w *Worker) addResources() error {
	for _, name := range slices.Sorted(maps.Keys(w.resourceTotals)) {
		err := checkResourceName(name)
		if total := w.resourceTotals[name]; err == nil && total != 0 && !isValidAmount(total) {
			err = fmt.Errorf("the total of %q is %v: must be a number from 0 to 1e12", name, total)
		}
		if err != nil {
			return fmt.Errorf("limpet: worker %q: WithResources: %w", w.name, err)
		}
	}
	for _, c := range w.classes {
		if c.resource == nil {
			continue
		}
		name, set := c.resource.name, w.instances[c.name]
		if w.resources[name] == nil {
			w.resources[name] = &resourcePool{total: toThousandths(w.resourceTotals[name], math.Floor), released: make(chan struct{})}
		}
		set.pool = w.resources[name]
		set.pool.sets = append(set.pool.sets, set)
	}
	return nil
}

// openResources logs the totals that no class uses, and the classes for which the worker has no total. In a fake cluster, it removes the limits.
func (w *Worker) openResources(isFake bool) {
	for _, pool := range w.resources {
		pool.isUnlimited = isFake
	}
	log := w.client.cfg.warningLogger().With("worker", w.name)
	for _, name := range slices.Sorted(maps.Keys(w.resourceTotals)) {
		if w.resources[name] == nil {
			log.Warn("limpet: WithResources has a resource that no class of the worker declares", "resource", name, "declared", slices.Sorted(maps.Keys(w.resources)))
		}
	}
	for _, c := range w.classes {
		if c.resource != nil && w.resources[c.resource.name].total == 0 && !isFake {
			log.Warn("limpet: the worker gets no keys of a class, because it lacks the class's resource; set a total with WithResources",
				"class", c.name, "resource", c.resource.name)
		}
	}
}

// resourceOptions returns the options with which the worker registers the resource of a class, or nil.
func (w *Worker) resourceOptions(c *class) *limpetv1.ResourceOptions {
	if c.resource == nil {
		return nil
	}
	return &limpetv1.ResourceOptions{Name: c.resource.name, Total: w.resources[c.resource.name].total}
}

// claimResource gets the amount for a new instance from the cluster, if the class has a resource. If the cluster takes the key from this
// worker instead, claimResource ends the key's attempts. removeInstance releases the amount.
func (s *instanceSet) claimResource(task *taskContext, e *instanceEntry, fence int64) error {
	if s.pool == nil {
		return nil
	}
	units, err := s.evaluateAmount(task, e)
	if err != nil {
		return err
	}
	w := s.worker
	request := &limpetv1.ClaimResourceRequest{
		WorkerId: w.ID(), Key: &limpetv1.FencedKey{Space: s.class.name, Key: e.key, Fence: fence}, Amount: max(1, toThousandths(units, math.Ceil)),
	}
	var res *limpetv1.ClaimResourceResponse
	action := fmt.Sprintf("claim %v of %s for %s", units, s.class.resource.name, s.title(e))
	err = w.client.call(task, action, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewMemberClient(conn).ClaimResource(w.withIncarnation(ctx), request)
		return err
	})
	switch {
	case task.Err() != nil:
		return context.Cause(task)
	case err != nil:
		s.log.Error("limpet: failed to claim the resource of a key", "key", e.key, "error", err)
		return err
	case res.GetIsStale():
		s.log.Debug("limpet: a key has left before its load, usually because the worker lacks its amount", "key", e.key, "amount", units)
		s.endRefusedAttempts(task, e.key, fence)
		return ErrCancelled
	}
	task.execution.hasResource.Store(true)
	if err := s.holdAmount(task, e, request.GetAmount()); err != nil {
		return err
	}
	e.resource, e.heldAmount = Resource{units}, request.GetAmount()
	return nil
}

// holdAmount waits until a granted amount is also free in this process. Instances can outlive their keys, for example if the worker
// was lost, and the cluster no longer counts them. It returns an error after maxAmountWait, or when the attempt ends.
func (s *instanceSet) holdAmount(task *taskContext, e *instanceEntry, amount int64) error {
	name := s.class.resource.name
	released := s.pool.tryHold(amount)
	if released == nil {
		return nil
	}
	swept, deadline := s.pool.startSweeps(task), time.After(maxAmountWait)
	for released != nil {
		hasSweepEnded := false
		select {
		case <-released:
		case <-swept:
			swept, hasSweepEnded = nil, true
		case <-task.Done():
		case <-deadline:
			err := s.pool.shortageError(name, amount)
			s.log.Error("limpet: Load failed", "key", e.key, "error", err)
			return fmt.Errorf("load of %s failed: %w", s.title(e), err)
		}
		if task.Err() != nil {
			return context.Cause(task)
		}
		if released = s.pool.tryHold(amount); released != nil && hasSweepEnded {
			s.log.Warn("limpet: a load waits for its resource, until the instances whose keys have left this worker are closed", "key", e.key, "resource", name)
		}
	}
	return nil
}

func (s *instanceSet) evaluateAmount(task *taskContext, e *instanceEntry) (units float64, _ error) {
	err := s.runHook(task, e, "the amount function", func(ctx Context) (err error) {
		if units, err = s.class.resource.amountOf(ctx, e.key); err == nil && !isValidAmount(units) {
			err = fmt.Errorf("the amount of %s is %v: must be a number above 0 and at most 1e12", s.class.resource.name, units)
		}
		return err
	})
	return units, err
}

// endRefusedAttempts ends an attempt whose claim was refused, and the calls that wait for its instance. The key may already be back
// with a higher fence, whose attempts go on.
func (s *instanceSet) endRefusedAttempts(refused *taskContext, key string, fence int64) {
	s.mu.Lock()
	attempts := slices.Clone(s.attempts[key])
	s.mu.Unlock()
	for _, a := range attempts {
		if a.task.execution == refused.execution || a.fence <= fence && s.worker.awaitsResource(a.task.execution) {
			s.worker.takeBack(a.task.execution, ErrCancelled)
		}
	}
}

// awaitsResource reports whether an attempt is a call whose key may still be refused its amount.
func (w *Worker) awaitsResource(e *execution) bool {
	m := w.methods[w.workflowByAction[naming.Fold(e.action)]]
	return m != nil && m.needsResource && !e.hasResource.Load()
}

// levelOfCancellation returns the level at which the cancellation of an attempt is logged. The effects of a refused claim can arrive
// before the refusal itself, so all attempts that wait for a claim are cancelled quietly.
func (w *Worker) levelOfCancellation(e *execution, usual slog.Level) slog.Level {
	if w.awaitsResource(e) {
		return slog.LevelDebug
	}
	return usual
}

// bindResource sets the field of a new instance.
func (s *instanceSet) bindResource(e *instanceEntry) {
	if s.pool != nil {
		reflect.ValueOf(e.instance).Elem().FieldByIndex(s.class.resource.index).Set(reflect.ValueOf(e.resource))
	}
}

// releaseResource is called when an instance and its processes have ended. The cluster learns that from the report of the attempt.
func (s *instanceSet) releaseResource(e *instanceEntry) {
	if e.heldAmount > 0 {
		s.pool.release(e.heldAmount)
		e.resource, e.heldAmount = Resource{}, 0
	}
}
