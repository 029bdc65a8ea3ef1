package lab

import (
	"errors"
	"strconv"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// methodRemind exists only in the stored kind of class. It appends Value, and sets a timer that appends Next after PauseMs. If
// Child isn't 0, it starts a call that appends Child to its own key. Then it sleeps for SleepMs, and fails if Fails is true.
const (
	methodRemind  = "remind"
	remindTimeout = time.Second
	remindRetries = 1
)

type listState struct {
	List []int `json:"list"`
}

// storedListClass is like [listClass], but the cluster stores its list.
type storedListClass struct {
	limpet.Stored[listState]

	appends *limpet.Method[listArgument, listResult]
}

// withList returns a method that executes a method of [listClass] on the stored list.
func withList(method func(*listClass, limpet.Context, listArgument) (listResult, error)) func(*storedListClass, limpet.Context, listArgument) (listResult, error) {
	return func(c *storedListClass, ctx limpet.Context, in listArgument) (listResult, error) {
		plain := &listClass{Instance: c.Instance, appends: c.appends, list: c.State.List}
		out, err := method(plain, ctx, in)
		c.State.List = plain.list // also after an error, so that the library must roll it back
		return out, err
	}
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

func declareStoredList(c *limpet.Client, appends *limpet.Method[listArgument, listResult]) limpet.AnyClass {
	class := limpet.NewClass(c, goClassName, func() *storedListClass { return &storedListClass{appends: appends} }, limpet.ClassOptions{Idle: listIdle})
	timeout, retries := limpet.WithExecutionTimeout(methodTimeout), limpet.WithRetries(methodRetries)
	limpet.NewMethod(class, methodRead, withList((*listClass).read), timeout, retries)
	limpet.NewMethod(class, methodAppend, withList((*listClass).append), timeout, retries)
	limpet.NewMethod(class, methodRelay, withList((*listClass).relay), timeout, retries)
	limpet.NewMethod(class, methodFollow, withList((*listClass).follow), timeout, retries)
	limpet.NewMethod(class, methodRemind, (*storedListClass).remind, limpet.WithExecutionTimeout(remindTimeout), limpet.WithRetries(remindRetries))
	return class
}
