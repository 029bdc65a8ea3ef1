package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// The test sends several requests over one connection, and the caller of one gives up. Then the other node answers all
// of them twice, in reverse order. It repeats these answers before it answers a later request. No caller may get the
// answer to another request.
func TestEachRequestGetsItsOwnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mine, theirs := net.Pipe()
		other := NewFrames(theirs)
		p := &Calls{onRefused: func(uint32, *limpetv1.PeerRefused) {}, onBroken: func() {}}
		c := &Conn{Frames: NewFrames(mine), pendingCalls: map[uint64]chan *limpetv1.PeerFrame{}, done: make(chan struct{})}
		var running sync.WaitGroup
		running.Go(func() { p.readAnswers(c) })
		var asked []*limpetv1.PeerFrame // requests that the other node has received
		running.Go(func() {
			for {
				f, err := other.Read()
				if err != nil {
					return
				}
				asked = append(asked, f)
			}
		})
		ask := func(ctx context.Context, group uint32) error {
			answer, err := c.Call(ctx, &limpetv1.PeerFrame{Group: group})
			if err == nil && answer.GetGroup() != group {
				return fmt.Errorf("request %d got the answer to request %d", group, answer.GetGroup())
			}
			return err
		}
		answer := func(f *limpetv1.PeerFrame) {
			t.Helper()
			if err := other.Write(&limpetv1.PeerFrame{Id: f.GetId(), Group: f.GetGroup()}); err != nil {
				t.Fatal(err)
			}
		}
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var callers sync.WaitGroup
		for group := range uint32(5) {
			ctx := t.Context()
			if group == 2 {
				ctx = impatient
			}
			callers.Go(func() {
				if err := ask(ctx, group); (group == 2) != errors.Is(err, context.DeadlineExceeded) || (group != 2 && err != nil) {
					t.Errorf("request %d: got error %v", group, err)
				}
			})
			synctest.Wait()
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		for i := range asked {
			answer(asked[len(asked)-1-i])
			answer(asked[len(asked)-1-i])
		}
		callers.Wait()
		callers.Go(func() {
			if err := ask(t.Context(), 9); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		for _, f := range asked { // all earlier answers again, and then the answer to the new request
			answer(f)
		}
		callers.Wait()
		if len(c.pendingCalls) != 0 {
			t.Errorf("got %d registered calls after all have ended, want 0", len(c.pendingCalls))
		}
		_, _ = mine.Close(), theirs.Close()
		running.Wait()
	})
}
