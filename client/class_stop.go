package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/worker/member"
)

// This file has the end of a worker's instances.
//
// A stopping worker that gets no free runs rescues the instances of a class with [ClassOptions.Fenced]: it saves them, and
// keeps them in case the cluster returns. The key may have moved meanwhile, so only the store's check makes this safe.

const (
	// Rescues begin when the cluster has been silent for rescueAfterSilence, or when 1/rescuePart of the drain timeout is left.
	rescueAfterSilence = 3 * time.Second
	rescuePart         = 3
	rescuePollInterval = 100 * time.Millisecond
	rescuesAtOnce      = 100
	// minRescueTime is the time for the last rescues if the drain has used up its timeout.
	minRescueTime = time.Second
)

// classStop is the stop of the classes of a worker.
type classStop struct {
	worker   *Worker
	deadline time.Time
	// ctx is the context of the rescues.
	ctx     context.Context //nolint:containedctx // rescues outlive the drain that has started them
	cancel  context.CancelFunc
	rescues sync.WaitGroup
	// hasGivenUp is true if the drain has ended early, because the cluster is silent.
	hasGivenUp bool
}

func (w *Worker) beginClassStop(ctx context.Context) *classStop {
	for _, set := range w.instances {
		set.isStopping.Store(true)
		if set.class.options.OnStop == KeepUntilIdle && w.drainTimeout > 0 {
			set.log.Info("limpet: serving the keys of this class until they are idle", "timeout", w.drainTimeout)
		}
	}
	c := &classStop{worker: w, deadline: time.Now().Add(w.drainTimeout)}
	w.stopDeadline.Store(&c.deadline)
	c.ctx, c.cancel = context.WithCancel(ctx)
	return c
}

// watchDrain starts rescues if the drain makes no progress. It returns when ctx ends, or when the cluster is silent and all
// instances are rescued, so that nothing is left to wait for.
func (c *classStop) watchDrain(ctx context.Context) {
	w := c.worker
	w.drainAnsweredAt.Store(new(time.Now()))
	for sleep(ctx, rescuePollInterval) {
		isSilent := time.Since(*w.drainAnsweredAt.Load()) >= rescueAfterSilence
		if isSilent || time.Until(c.deadline) <= w.drainTimeout/rescuePart {
			c.startRescues()
		}
		if isSilent && w.isRescued() {
			c.hasGivenUp = true
			w.stopReporting()
			return
		}
	}
}

// isRescued reports whether the worker has only classes, and no instance that is in use or waits for a Save.
func (w *Worker) isRescued() bool {
	for action := range w.handlers {
		if !w.isClassAction(action) {
			return false
		}
	}
	for _, set := range w.instances {
		if !set.isRescued() {
			return false
		}
	}
	return true
}

func (s *instanceSet) canRescue() bool { return s.class.options.Fenced && s.class.hasSave }

func (s *instanceSet) isRescued() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	hasOnlyStoredState := s.class.stateType != nil && !s.class.hasSave
	mustStay := s.class.options.OnStop == KeepUntilIdle // a short outage must not end an instance that the worker has promised to keep
	for _, e := range s.entries {
		isSaved := s.canRescue() && !e.hasChanges.Load() && !e.needsRescue.Load()
		hasNothingToLose := isSaved || hasOnlyStoredState
		if e.users > 0 || !hasNothingToLose || mustStay {
			return false
		}
	}
	return true
}

// startRescues starts to save the instances of fenced classes that run no ordinary method.
func (c *classStop) startRescues() {
	for _, set := range c.worker.instances {
		if !set.canRescue() {
			continue
		}
		set.mu.Lock()
		for _, e := range set.entries {
			if e.needsRescue.Load() && e.isBeingRescued.CompareAndSwap(false, true) {
				c.rescues.Go(func() {
					defer e.isBeingRescued.Store(false)
					set.rescue(c.ctx, e.key)
				})
			}
		}
		set.mu.Unlock()
	}
}

// rescue saves an instance outside of a task, and tries again until ctx ends.
func (s *instanceSet) rescue(ctx context.Context, key string) {
	noTask := &taskContext{worker: s.worker, action: &compat.AssignedAction{}, childCount: new(atomic.Int32), streamed: new(streamedText)}
	for {
		mustRetry := false
		//nolint:contextcheck // withContext wraps ctx
		_ = s.withLock(noTask.withContext(ctx), key, func(task *taskContext, e *instanceEntry) error { // fails only if ctx has ended
			select {
			case s.rescueSlots <- struct{}{}:
				defer func() { <-s.rescueSlots }()
			case <-ctx.Done():
			}
			if e.needsRescue.Load() && ctx.Err() == nil {
				if text, err := json.Marshal(e.latestCall); err == nil && e.latestCall != nil {
					e.instance.instance().LastCall = string(text) // if its report is lost, the cluster sends this call again
				}
				err := s.save(task, e) // logs its error
				mustRetry = err != nil && !givesUpChanges(err)
				e.needsRescue.Store(mustRetry)
			}
			return nil
		})
		if !mustRetry || !sleep(ctx, time.Second) {
			return
		}
	}
}

// finishRescues rescues the instances that the drain has left, within the rest of the drain timeout. listenErr is the error
// with which the cluster has rejected the worker, or nil.
func (c *classStop) finishRescues(listenErr error) {
	defer c.cancel()
	if errors.Is(listenErr, member.ErrKilledByTest) {
		c.worker.killPorts()
		return
	}
	c.startRescues()
	waitAtMost(&c.rescues, max(time.Until(c.deadline), minRescueTime))
}

// closeInstances closes the remaining instances without Save. It returns an error if the stop has lost changes.
func (c *classStop) closeInstances() error {
	var unsaved int64
	for _, set := range c.worker.instances {
		set.stop()
		unsaved += set.unsavedInStop.Load()
	}
	c.worker.killPorts() // a load that is still running must start no process
	if unsaved == 0 {
		return nil
	}
	return fmt.Errorf("%w: %d on worker %q", ErrUnsavedKeys, unsaved, c.worker.name)
}

// stop closes all instances without Save. An instance whose method is still running is closed when the method returns,
// but its ports are closed now.
func (s *instanceSet) stop() {
	s.mu.Lock()
	s.stopped = true
	entries := slices.Collect(maps.Values(s.entries))
	s.mu.Unlock()
	for _, e := range entries {
		s.reportUnsaved(e, s.log.Error, reasonStopped, true)
	}
	closeEach(s.class, s.unusedKeys(0), s.closeIfUnused)
	closeEach(s.class, entries, (*instanceEntry).closePorts)
}

// UnsavedInstances returns how many instances the worker has dropped although a method had run since their last Save. The
// worker logs each of them. Classes without a Save method don't count.
func (w *Worker) UnsavedInstances() (count int64) {
	for _, set := range w.instances {
		count += set.unsaved.Load()
	}
	return count
}
