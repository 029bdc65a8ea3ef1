package backup

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file keeps a directory that hangs, such as a network mount whose server is gone, from blocking its caller. No
// system call on a file can be cancelled. So each call of the store runs in a goroutine of its own, and the caller stops
// waiting for it. The content of a backup is written in the caller's goroutine, and reaches the file through a pipe. So a
// write that hangs doesn't keep the node's values open, which would stop their erasure.

// maxFileSilence is how long a directory may make no progress. It is enough to sync bytesPerSync on a slow disk.
const maxFileSilence = 2 * time.Minute

// ErrStalled means that a directory has made no progress for too long.
const ErrStalled = clusterapi.SentinelError("the directory doesn't respond")

// LimitStalls returns a store whose calls return when their context ends, or with [ErrStalled] when the given store has
// made no progress for two minutes. Only one goroutine may use the result.
func LimitStalls(s Store) Store { return &watchedStore{Store: s} }

type watchedStore struct {
	Store

	// unfinished receives the result of a call that has stalled and is still running. It is nil if no call has stalled.
	unfinished <-chan error
}

// start runs call in a new goroutine. It waits for an unfinished call first, because each call that hangs occupies a thread.
func (s *watchedStore) start(ctx context.Context, call func() error) (result <-chan error, _ error) {
	if earlier := s.unfinished; earlier != nil {
		if err := s.await(ctx, earlier); s.unfinished != nil {
			return nil, err
		}
	}
	done := make(chan error, 1)
	go func() { done <- call() }()
	return done, nil
}

// await returns the result of a call. If it stops waiting, it notes the call as unfinished.
func (s *watchedStore) await(ctx context.Context, result <-chan error) error {
	s.unfinished = result
	select {
	case err := <-result:
		s.unfinished = nil
		return err
	case <-time.After(maxFileSilence):
		return s.stallError()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *watchedStore) stallError() error {
	return fmt.Errorf("%s: %w for %s; repair its disk or mount, or use another directory", s, ErrStalled, maxFileSilence)
}

func (s *watchedStore) run(ctx context.Context, call func() error) error {
	result, err := s.start(ctx, call)
	if err != nil {
		return err
	}
	return s.await(ctx, result)
}

// Names implements [Store].
func (s *watchedStore) Names(ctx context.Context, prefix string) ([]string, error) {
	var names []string
	if err := s.run(ctx, func() (err error) {
		names, err = s.Store.Names(ctx, prefix)
		return err
	}); err != nil {
		return nil, err
	}
	return names, nil
}

// Remove implements [Store].
func (s *watchedStore) Remove(ctx context.Context, name string) error {
	return s.run(ctx, func() error { return s.Store.Remove(ctx, name) })
}

// Clean implements [Store].
func (s *watchedStore) Clean(ctx context.Context, prefix string, idle time.Duration) error {
	return s.run(ctx, func() error { return s.Store.Clean(ctx, prefix, idle) })
}

// Create implements [Store]. If a call that has stalled continues later, it removes its incomplete file.
func (s *watchedStore) Create(ctx context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
	var (
		info    clusterapi.Snapshot // the results of fill, which are set before the pipe ends
		fillErr error
	)
	in, out := io.Pipe()
	result, err := s.start(ctx, func() error {
		_, err := s.Store.Create(ctx, name, func(file io.Writer) (clusterapi.Snapshot, error) {
			if _, err := io.Copy(file, in); err != nil {
				return clusterapi.Snapshot{}, err
			}
			return info, fillErr
		})
		_ = in.CloseWithError(err)
		return err
	})
	if err != nil {
		return clusterapi.Snapshot{}, err
	}
	hasStalled := false
	info, fillErr = fill(writerFunc(func(p []byte) (int, error) {
		stall := time.AfterFunc(maxFileSilence, func() { _ = in.CloseWithError(s.stallError()) })
		defer context.AfterFunc(ctx, func() { _ = in.CloseWithError(context.Cause(ctx)) })()
		n, err := out.Write(p)
		hasStalled = !stall.Stop() || hasStalled // fill may write again after the error
		return n, err
	}))
	_ = out.Close()
	if hasStalled {
		s.unfinished = result
		return info, s.stallError()
	}
	// After a cancellation, the process may be about to exit, and the call must get the time to remove its file.
	cleanup, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cleanupTime, func() { cancel(context.Cause(ctx)) }) })()
	return info, s.await(cleanup, result)
}

// cleanupTime is how long a cancelled backup waits for the removal of its incomplete file.
const cleanupTime = 5 * time.Second

type writerFunc func([]byte) (int, error)

// Write implements [io.Writer].
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
