package bucket

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/minio/minio-go/v7"
)

// This file ends requests that stall, and repeats requests that fail. The client library does neither well enough. It
// limits only the wait for the header of an answer, so a store that stops reading a part, or stops sending an object,
// blocks it for ever. Its pauses between tries are at most a second, and it never repeats the request for a bucket's
// region, or a request whose answer breaks in the middle. So the library tries once, and each call of it goes through
// [Bucket.retry].
//
// Nothing limits the total time of a request, because a large part on a slow link can take any time.

const (
	// maxSilence is how long a connection may transfer nothing. A store can be silent for many seconds while it joins
	// the parts of an upload.
	maxSilence = time.Minute
	// retryFor is how long a request is repeated after its first failure. That outlasts a restart of the store. A longer
	// time would delay the report of the failure, and a backup keeps deleted state on the node's disk meanwhile.
	retryFor = 3 * time.Minute
	// The pause between two tries doubles from minPause to maxPause.
	minPause, maxPause = time.Second, 15 * time.Second
	// triesWithoutAnswer limits the tries while the store has never answered, because the endpoint is then probably wrong.
	triesWithoutAnswer = 3
)

// ErrUnavailable means that the store hasn't answered, or has answered only with temporary errors.
var ErrUnavailable = errors.New("the store is unavailable")

// retry calls request until it succeeds, fails in a way that no further try can change, or has failed for retryFor.
// request must be safe to repeat after a try whose answer was lost.
func (b *Bucket) retry(ctx context.Context, request func() error) error {
	var firstFailure time.Time
	for try, pause := 1, minPause; ; try, pause = try+1, min(2*pause, maxPause) {
		err := request()
		answer, isAnswer := errors.AsType[minio.ErrorResponse](err)
		if err == nil || isAnswer {
			b.hasAnswered.Store(true)
		}
		if try == 1 {
			firstFailure = time.Now()
		}
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case isAnswer && answer.Region != "" && try == 1: // the library has noted the bucket's region for the next try
			continue
		case isAnswer && !isTemporary(answer):
			return err
		case time.Since(firstFailure) >= retryFor, try >= triesWithoutAnswer && !b.hasAnswered.Load():
			return fmt.Errorf("%w after %d tries: %w", ErrUnavailable, try, err)
		}
		if b.onRetry != nil {
			b.onRetry(err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// isTemporary reports whether the same request can succeed later.
func isTemporary(answer minio.ErrorResponse) bool {
	switch answer.StatusCode {
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	case http.StatusNotImplemented, http.StatusInsufficientStorage:
		return false
	}
	// The completion of an upload reports its errors with the status 200. The other codes come with the status 400, after
	// a request was cut or changed on its way, or while credentials are renewed.
	return answer.StatusCode >= http.StatusInternalServerError || answer.StatusCode == http.StatusOK || slices.Contains([]string{
		"InternalError", "SlowDown", "Throttling", "ThrottlingException", "RequestLimitExceeded", "RequestThrottled",
		"RequestTimeout", "RequestError", "IncompleteBody", "BadDigest", "ExpiredToken", "ExpiredTokenException",
	}, answer.Code)
}

// dialFunc opens a connection, like [net.Dialer.DialContext].
type dialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// limitSilence returns a function that opens connections which fail after maxSilence without progress.
func limitSilence(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return watchedConn{conn}, nil
	}
}

// watchedConn moves the deadlines of both directions at each read and write. Both must move, because net/http already
// waits for the answer while it sends a request. It writes at most 32 KiB at a time.
type watchedConn struct{ net.Conn }

// Read implements [net.Conn].
func (c watchedConn) Read(p []byte) (int, error) { return c.transfer(c.Conn.Read, p) }

// Write implements [net.Conn].
func (c watchedConn) Write(p []byte) (int, error) { return c.transfer(c.Conn.Write, p) }

func (c watchedConn) transfer(readOrWrite func([]byte) (int, error), p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(maxSilence)) // it fails only if the connection is closed, which readOrWrite reports
	n, err := readOrWrite(p)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		_ = c.Close() // otherwise, the goodbye of TLS would stall too
		err = fmt.Errorf("no progress for %s: %w", maxSilence, err)
	}
	return n, err
}
