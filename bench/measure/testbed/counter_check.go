package testbed

import (
	"errors"
	"fmt"
	"sync/atomic"
)

// ErrWrongAnswer means that a call has succeeded with an impossible result.
var ErrWrongAnswer = errors.New("wrong answer")

// CounterCheck checks the answers of a key that counts its calls from 0. Several goroutines can use it.
type CounterCheck struct{ started, answered atomic.Int64 }

// Call runs call, and returns its error or [ErrWrongAnswer]. The key must have counted this call and all calls that were
// answered before its start. It must not have counted more calls than were started.
func (c *CounterCheck) Call(key string, call func() (int, error)) error {
	low := int(c.answered.Load()) + 1
	c.started.Add(1)
	answer, err := call()
	if err != nil {
		return err
	}
	c.answered.Add(1)
	if high := int(c.started.Load()); answer < low || answer > high {
		return fmt.Errorf("%w: the key %s returned %d: must be from %d to %d", ErrWrongAnswer, key, answer, low, high)
	}
	return nil
}
