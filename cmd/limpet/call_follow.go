package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// callCheckInterval is the time between two checks why a call waits, and whether a node still answers.
const callCheckInterval = time.Second

// statusError is the error of a node, without the words that the library for Go puts before it.
type statusError interface {
	error
	GRPCStatus() *status.Status
}

// followCall prints the stream and the result of a call that has started. If ctx ends first, it cancels the call.
func (c *client) followCall(ctx context.Context, m methodCall, runID string) error {
	printer := newCallPrinter(c, runID)
	checker := c.withoutWarnings()
	following, stop := context.WithCancelCause(ctx)
	var checks sync.WaitGroup
	checks.Go(func() { stop(checker.explainWaits(following, runID, printer)) })
	result, err := c.readCall(following, m, runID, printer)
	outage := context.Cause(following)
	stop(nil)
	checks.Wait()
	printer.endLine()

	failed, hasFailed := errors.AsType[*limpet.RunError](err)
	refusal, isRefusal := errors.AsType[statusError](err)
	switch {
	case err == nil:
		return printer.printResult(result)
	case hasFailed:
		return c.reportFailedCall(ctx, m, failed, printer)
	case ctx.Err() != nil:
		return c.cancelCall(context.WithoutCancel(ctx), runID)
	case outage != nil:
		err = outage
	case isRefusal:
		err = errorFromStatus(refusal, nil)
	}
	return fmt.Errorf("run %s has started, but the command could not wait for its end: %w", runID, err)
}

// readCall passes the chunks of a call to printer, and returns its result. It uses the library for Go, which continues a
// stream at another node without repeating a chunk.
func (c *client) readCall(ctx context.Context, m methodCall, runID string, printer *callPrinter) (json.RawMessage, error) {
	library, err := c.newLibraryClient()
	if err != nil {
		return nil, err
	}
	defer func() { _ = library.Close() }()
	call, err := limpet.NewCaller[struct{}, json.RawMessage](library, m.class, m.method).Attach(ctx, m.key, runID)
	if err != nil {
		return nil, err
	}
	for chunk, err := range call.Stream(ctx) {
		if err == nil {
			err = printer.printChunk(chunk)
		}
		if err != nil {
			return nil, err
		}
	}
	return call.Result(ctx)
}

// newLibraryClient returns a client of the library for Go, with the addresses, the token and the TLS settings of this command.
func (c *client) newLibraryClient() (*limpet.Client, error) {
	addrs, err := c.nodeAddrs()
	if err != nil {
		return nil, err
	}
	if c.hasUsedLocalNode {
		addrs = []string{c.localAddr}
	}
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	token, _ := c.findToken()
	options := []limpet.Option{limpet.WithEndpoints(addrs...), limpet.WithToken(token), limpet.WithLogger(slog.New(slog.DiscardHandler)), limpet.WithoutTLS()}
	if secure != nil {
		options = append(options, limpet.WithTLS(secure()))
	}
	return limpet.New(options...)
}

// withoutWarnings returns a copy of the client that prints no warnings, and that another goroutine can use.
func (c *client) withoutWarnings() *client {
	quiet := *c
	quiet.silent, quiet.shownWarnings = true, nil
	return &quiet
}

// explainWaits prints each restart of a call, and each new reason why it waits, until ctx is done. It returns an error
// earlier if no node has answered for the time of --timeout, because the library would try for ever.
func (c *client) explainWaits(ctx context.Context, runID string, printer *callPrinter) error {
	answeredAt, lastReason := time.Now(), ""
	var lastAttempt, lastRestarts int32
	return c.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(callCheckInterval):
			}
			res, err := withinTimeout(ctx, c, a.GetRun, &limpetv1.GetRunRequest{Id: runID, Events: true})
			if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
				answeredAt = time.Now()
			} else if c.timeout > 0 && time.Since(answeredAt) > c.timeout {
				return status.Errorf(codes.Unavailable, "no answer within %s", c.timeout)
			}
			for _, t := range res.GetTasks() {
				restarts := res.GetRun().GetRestarts()
				if restarts > lastRestarts || hasRestartedSince(t, lastAttempt) {
					printer.printRestart()
				}
				lastAttempt, lastRestarts = max(lastAttempt, t.GetAttempt()), max(lastRestarts, restarts) // another node can lag
				if t.GetWhy() != "" && t.GetWhyCode() != lastReason {
					printer.printNote("the call waits: " + describeWait(t) + "; Ctrl-C cancels it")
				}
				lastReason = t.GetWhyCode()
			}
		}
	})
}

// hasRestartedSince reports whether the attempt first of a task, or a later attempt, has failed or lost its worker. An attempt
// whose worker had too little room for the key doesn't count, because the method has not begun.
func hasRestartedSince(t *limpetv1.TaskRunInfo, first int32) bool {
	restarts := t.GetAttempt() - first
	for _, e := range t.GetEvents() {
		if e.GetAttempt() >= first && e.GetCause() == cause.NoRoom.String() {
			restarts--
		}
	}
	return restarts > 0
}

// describeWait returns the reason why the task of a call waits.
func describeWait(t *limpetv1.TaskRunInfo) string {
	if code := cause.Code(t.GetWhyCode()); code == cause.NoWorkerAlive || code == cause.NoWorkerRegistered {
		return "no worker serves this method now; its program may be starting, or may have ended"
	}
	return t.GetWhy()
}

// cancelCall cancels a call after Ctrl-C, so that it doesn't delay the next call of its key. It always returns an error.
func (c *client) cancelCall(ctx context.Context, runID string) error {
	return c.do(ctx, interruptPatience, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.CancelRun(ctx, &limpetv1.CancelRunRequest{Id: runID})
		switch {
		case err != nil:
			return fmt.Errorf("could not cancel run %s: %w", runID, err)
		case len(res.GetTaskRuns()) == 0:
			return fmt.Errorf("the call has ended before it could be cancelled; to see its result, use `limpet run get %s`", runID)
		}
		return &exitError{code: exitRunCancelled, err: fmt.Errorf("cancelled the call (run %s)", runID)}
	})
}

// reportFailedCall prints the answer for programs, and returns the error of a call that has no result.
func (c *client) reportFailedCall(ctx context.Context, m methodCall, failed *limpet.RunError, printer *callPrinter) error {
	answer := callAnswer{Status: state.Failed.String(), Code: failed.Code, Error: failed.Message}
	exit := &exitError{code: exitRunFailed, err: fmt.Errorf("%s.%s failed (%s): %s", m.class, m.method, failed.Code, failed.Message)}
	switch {
	case failed.HasCompleted:
		answer.Status, exit = state.Completed.String(), &exitError{code: exitFailure, err: failed}
	case failed.Code == limpet.CodeCancelled:
		answer.Status, exit = state.Cancelled.String(), &exitError{code: exitRunCancelled, err: fmt.Errorf("the call was cancelled (run %s)", failed.RunID)}
	case failed.Code == limpet.CodeBadArgument && m.argument != nil && !slices.Contains([]byte(`"{[`), m.argument[0]):
		exit.err = fmt.Errorf("%w\n%s was sent as JSON; if the method takes a text, use --text", exit.err, m.argument)
	case taskerror.IsAppCode(failed.Code):
		exit.err = fmt.Errorf("%s.%s refused the call (%s): %s", m.class, m.method, failed.Code, failed.Message)
	case failed.Code == limpet.CodeCrash:
		if answer.StackTrace = c.readStackTrace(ctx, failed.RunID); answer.StackTrace != "" && !c.isForPrograms() {
			exit.err = fmt.Errorf("%s.%s failed: %s", m.class, m.method, answer.StackTrace)
		}
	}
	if err := printer.printAnswer(answer); err != nil {
		return err
	}
	return exit
}

// readStackTrace returns the error of a failed call with its stack trace, or "" if it can't find a stack trace.
func (c *client) readStackTrace(ctx context.Context, runID string) (text string) {
	_ = c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.WaitRun(ctx, &limpetv1.GetRunRequest{Id: runID}) // unlike GetRun, it also works at a node that lags
		for _, t := range res.GetTasks() {
			text = taskerror.WithStackTrace(t.GetError())
		}
		return err
	})
	return text
}
