package lab

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// The methods that only the stored kind of class has.
const (
	// methodRemind appends Value, and sets a timer that appends Next after PauseMs. If Child isn't 0, it starts a call that
	// appends Child to its own key. Then it sleeps for SleepMs, and fails if Fails is true.
	methodRemind  = "remind"
	remindTimeout = time.Second
	remindRetries = 1
	// methodPeek is shared. It sleeps for PauseMs, reads the state, sleeps for SleepMs, and reads the stored lists.
	methodPeek = "peek"
)

// hookTime is how long the stored class loads and closes, so that a shared call could enter meanwhile.
const hookTime = 30 * time.Millisecond

type listState struct {
	List []int `json:"list"`
}

// storedListClass is like [listClass], but the cluster stores its list. Its results also describe the instance.
type storedListClass struct {
	limpet.Stored[listState]

	Items  limpet.StoredList[int] `json:"items"`
	Recent limpet.StoredList[int] `json:"recent"`
	Edited limpet.StoredList[int] `json:"edited"`

	appends          *limpet.Method[listArgument, listResult]
	isOpen, isClosed atomic.Bool
	running          atomic.Int64 // the value that the running method appends, or 0
}

func (c *storedListClass) Load(limpet.Context) error {
	time.Sleep(hookTime)
	c.isOpen.Store(true)
	return nil
}

func (c *storedListClass) Close() error {
	c.isClosed.Store(true)
	time.Sleep(hookTime)
	return nil
}

func (c *storedListClass) phase() string {
	switch {
	case c.isClosed.Load():
		return "closed"
	case c.isOpen.Load():
		return history.PhaseOpen
	}
	return "loading"
}

func (c *storedListClass) evidence() history.InstanceEvidence {
	return history.InstanceEvidence{Process: goClassName + "/" + strconv.Itoa(os.Getpid()), Fence: c.Fence}
}

// appendItem adds a value to the stored lists, unless it is 0. The state must not have the value yet.
func (c *storedListClass) appendItem(ctx limpet.Context, value int) error {
	if value == 0 {
		return nil
	}
	err := c.Items.Append(ctx, value)
	if all := append(slices.Clone(c.State.List), value); len(all)%history.RecentPeriod == 0 {
		return errors.Join(err, c.Recent.Clear(ctx), c.Recent.Append(ctx, all[len(all)-history.RecentKept:]...))
	}
	return errors.Join(err, c.Recent.Append(ctx, value))
}

// editItems cuts the list "edited" and appends to it, unless value is 0; see [history.EditedRemoved]. It returns the popped item, or 0.
// The state must not have the value yet.
func (c *storedListClass) editItems(ctx limpet.Context, value int) (popped int, err error) {
	if value == 0 {
		return 0, nil
	}
	switch removed := history.EditedRemoved(len(c.State.List) + 1); {
	case removed == 1:
		popped, _, err = c.Edited.Pop(ctx)
	case removed > 1:
		var length int
		if length, err = c.Edited.Len(ctx); err == nil {
			err = c.Edited.Truncate(ctx, length-removed)
		}
	}
	return popped, errors.Join(err, c.Edited.Append(ctx, value, -value))
}

// readItems sets out.Stored.
func (c *storedListClass) readItems(ctx limpet.Context, out *listResult, popped int) error {
	length, lengthErr := c.Items.Len(ctx)
	last, lastErr := c.Recent.Last(ctx, history.LastCount)
	recent, recentErr := c.Recent.Read(ctx, 0, length)
	out.Stored = &history.ItemEvidence{Length: length, Last: last, Recent: recent}
	for item, err := range c.Items.All(ctx) {
		if err != nil {
			return err
		}
		out.Stored.Items = append(out.Stored.Items, item)
	}
	edited, editedErr := c.Edited.Read(ctx, 0, 2*length)
	out.Stored.Edited = &history.EditedList{Popped: popped, Items: edited}
	return errors.Join(lengthErr, lastErr, recentErr, editedErr)
}

type storedListMethod = func(*storedListClass, limpet.Context, listArgument) (listResult, error)

// watched returns a method that also appends its value to the stored lists, shows it to shared calls while it runs, and adds
// the evidence to its result.
func watched(method storedListMethod) storedListMethod {
	return func(c *storedListClass, ctx limpet.Context, in listArgument) (listResult, error) {
		c.running.Store(int64(in.Value))
		defer c.running.Store(0)
		popped, err := c.editItems(ctx, in.Value)
		if err := errors.Join(err, c.appendItem(ctx, in.Value)); err != nil {
			return listResult{}, err
		}
		out, err := method(c, ctx, in)
		out.InstanceEvidence = c.evidence()
		return out, errors.Join(err, c.readItems(ctx, &out, popped))
	}
}

// withList returns a method that executes a method of [listClass] on the list in the state.
func withList(method func(*listClass, limpet.Context, listArgument) (listResult, error)) storedListMethod {
	return watched(func(c *storedListClass, ctx limpet.Context, in listArgument) (listResult, error) {
		return method(&listClass{Instance: c.Instance, appends: c.appends, list: &c.State.List}, ctx, in)
	})
}

func (c *storedListClass) remind(ctx limpet.Context, in listArgument) (listResult, error) {
	c.State.List = append(c.State.List, in.Value)
	err := c.appends.SetTimer(ctx, strconv.Itoa(in.Next), time.Duration(in.PauseMs)*time.Millisecond, listArgument{Value: in.Next})
	if err == nil && in.Child != 0 {
		_, err = c.appends.Start(ctx, c.Key, listArgument{Value: in.Child})
	}
	_ = sleep(ctx, time.Duration(in.SleepMs)*time.Millisecond) // a method that ignores its cancellation must not commit either
	if in.Fails {
		err = errors.Join(err, errors.New("the client has asked for this failure"))
	}
	return listResult{List: c.State.List}, err
}

func (c *storedListClass) peek(ctx limpet.Context, in listArgument) (listResult, error) {
	out := listResult{InstanceEvidence: c.evidence()}
	out.Phases = []string{c.phase()}
	time.Sleep(time.Duration(in.PauseMs) * time.Millisecond)
	state, err := c.CopyState(ctx)
	if err != nil {
		return out, err
	}
	out.List, out.Running = state.List, int(c.running.Load())
	time.Sleep(time.Duration(in.SleepMs) * time.Millisecond)
	out.Phases = append(out.Phases, c.phase())
	return out, c.readItems(ctx, &out, 0)
}

func declareStoredList(c *limpet.Client, appends *limpet.Method[listArgument, listResult], steps *stepRecorder) limpet.AnyClass {
	class := limpet.NewClass(c, goClassName, func() *storedListClass { return &storedListClass{appends: appends} }, limpet.ClassOptions{Idle: listIdle})
	timeout, retries := limpet.WithExecutionTimeout(methodTimeout), limpet.WithRetries(methodRetries)
	limpet.NewMethod(class, methodRead, withList((*listClass).read), timeout, retries)
	limpet.NewMethod(class, methodAppend, withList((*listClass).append), timeout, retries)
	limpet.NewMethod(class, methodRelay, withList((*listClass).relay), timeout, retries)
	limpet.NewMethod(class, methodFollow, withList((*listClass).follow), timeout, retries)
	limpet.NewMethod(class, methodRemind, watched((*storedListClass).remind), limpet.WithExecutionTimeout(remindTimeout), limpet.WithRetries(remindRetries))
	limpet.NewMethod(class, methodPay, withList(steps.pay), limpet.WithExecutionTimeout(payTimeout), retries)
	limpet.NewMethod(class, methodPeek, (*storedListClass).peek, timeout, retries, limpet.WithShared())
	return class
}
