package rest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/session"
)

const (
	// defaultWait is shorter than the minute after which many proxies give up.
	defaultWait = 50 * time.Second
	maxWait     = time.Hour

	// DefaultMaxWaitingCalls is the number of HTTP callers that can wait for runs at one node.
	DefaultMaxWaitingCalls = 10_000
	// callWriteTimeout limits each write to a stream.
	callWriteTimeout = 30 * time.Second
	// answerWriteTimeout lets the largest result pass a link of 1 Mbit/s.
	answerWriteTimeout = 45 * time.Second
)

// waitingCall is a caller that waits for a run. Handlers return it instead of an answer, so that the body of the request
// is not kept during the wait. Its method serve must be called.
type waitingCall struct {
	*server
	claims *auth.Claims
	run    state.RunID
	limit  time.Duration // how long the caller waits
	events *eventStream  // nil if the caller wants a single JSON answer

	place   *fairshare.User // nil if the caller doesn't wait
	evicted chan struct{}   // closed if the caller must make room for others
	nodeEnd *session.EndSignal
}

// waitFor reserves a place for a waiting caller, and then calls start to get its run. So a caller for which the node has
// no room starts nothing. If the request continues a stream, its Last-Event-ID names the run, and start is not called.
func (s *server) waitFor(r *http.Request, tenant state.TenantID, start func() (state.RunID, error)) (any, error) {
	c := &waitingCall{server: s, limit: defaultWait, evicted: make(chan struct{})}
	c.claims, _ = auth.FromContext(r.Context()) // handlers are never called without claims
	var err error
	if prefersEvents(r) {
		c.limit = class.NoLimit // a stream sends comments, so proxies keep it open
		if c.events, err = newEventStream(r); err != nil {
			return nil, err
		}
		c.run = c.events.resumedRun
	} else if id := r.Header.Get(lastEventHeader); id != "" {
		return nil, input.Invalid(lastEventHeader, id, "needs the header Accept: "+eventStreamType, "")
	}
	q := newQuery(r)
	if c.limit = q.duration("wait", c.limit, 0, maxWait); q.err != nil {
		return nil, q.err
	}
	hasResult := c.events != nil && c.events.isAtEnd
	if !hasResult {
		err = c.reservePlace()
	}
	var body []byte
	switch {
	case err != nil:
	case c.run == "":
		c.run, err = start()
	default:
		body, err = s.readOptionalBody(r, s.maxPayloadSize())
	}
	if err == nil {
		err = c.checkRun(r, tenant, body)
	}
	if err != nil || hasResult { // no answer and no error means status 204
		c.leavePlace()
		return nil, err
	}
	return c, nil
}

// checkRun returns an error if the run doesn't exist for the caller, or if Last-Event-ID names a run that doesn't match the path and the
// body of a POST. Backends choose both for their user, but pass this header on. Without the check, a user could read other users' runs.
func (c *waitingCall) checkRun(r *http.Request, tenant state.TenantID, body []byte) error {
	view, run, err := c.findCall(r.Context(), tenant, c.run)
	if err == nil && c.events != nil { // each event would repeat the cursors of tasks that don't exist
		maps.DeleteFunc(c.events.cursors, func(task int, _ call.OutputCursor) bool { return task >= len(run.Tasks) })
	}
	id := r.Header.Get(lastEventHeader)
	if err != nil || id == "" || r.Method != http.MethodPost {
		return err
	}
	workflow, key := r.PathValue("workflow"), r.PathValue("key")
	isMethod := workflow == ""
	var in []byte
	if isMethod {
		workflow = r.PathValue("class") + "." + r.PathValue("method")
		in, err = class.MethodInput("body", key, body)
	} else {
		in, err = input.Payload("body", body)
	}
	if err != nil {
		return err
	}
	const hint = "send the first request again; to read this run, use GET " + callsPath + "RUN"
	hasOtherKey := isMethod && (!run.UsesKey() || run.Sticky.ID.Key() != key)
	switch {
	case hasOtherKey || !c.Backend.View().IsSameWorkflow(tenant, workflow, runfilter.WorkflowName(view, run.Workflow, run.Version)):
		return input.Invalid(lastEventHeader, id, "must belong to the workflow, method and key in the path, and this workflow must still exist", hint)
	case !class.HasInput(view, run, in, isMethod):
		return input.Invalid(lastEventHeader, id, "belongs to a run with another input than the body", hint)
	}
	return nil
}

// reservePlace returns an error if the caller wants to wait, but can't do so at this node. If all places are taken, a
// caller of the tenant with the most places loses its place.
func (c *waitingCall) reservePlace() (err error) {
	if c.nodeEnd, err = c.Hub.EndSignal(); err != nil || c.limit == 0 {
		return err
	}
	c.place = c.waitingCalls.Join(func(int) { close(c.evicted) }, c.claims.Groups(c.Backend.View())...)
	if !c.place.Take(1) {
		return apierror.Exhausted("wait", "", fmt.Sprintf("%d callers can wait at this node, and your tenant or token has the most of them", c.MaxWaitingCalls),
			"use another node, or call with wait=0s and ask for the result later")
	}
	return nil
}

func (c *waitingCall) leavePlace() {
	if c.place != nil {
		c.place.Leave()
	}
}

// serve waits until the run has ended or the time is over, and sends the answer.
func (c *waitingCall) serve(w http.ResponseWriter, r *http.Request) {
	defer c.leavePlace()
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // otherwise the timeouts of the port would end the wait
	_ = control.SetWriteDeadline(time.Time{})
	if c.events != nil {
		c.serveEvents(w, r)
		return
	}
	last, err := c.waiter(r.Context()).Wait(r.Context(), c.run)
	var answer callAnswer
	if err == nil {
		answer, err = c.describeCall(r.Context(), last.View, last.Run)
	}
	_ = control.SetWriteDeadline(time.Now().Add(answerWriteTimeout))
	w.Header().Set("Location", callsPath+string(c.run))
	if err != nil {
		c.sendError(w, r, fmt.Errorf("wait for run %s: %w", c.run, err))
		return
	}
	c.writeJSON(w, httpStatusOfCall(last.Run, &answer), addWarnings(answer, w.Header()))
}

// serveEvents streams the output of the run, and then its result. If the node can't continue, the stream ends without a
// result, and the caller resumes it.
func (c *waitingCall) serveEvents(w http.ResponseWriter, r *http.Request) {
	ctx := r.Context()
	c.events.begin(w, c.run)
	waiter := c.waiter(ctx)
	waiter.Follow = func(view state.View, run *state.Run, isIdle bool) (bool, error) {
		return c.events.sendOutput(ctx, view, run, isIdle)
	}
	last, err := waiter.Wait(ctx, c.run)
	if err != nil || last.IsInterrupted {
		return
	}
	answer, err := c.describeCall(ctx, last.View, last.Run)
	// After an error that only this node or moment has, the caller must be able to ask again.
	_, isTooLarge := errors.AsType[*input.Error](err)
	c.events.isAtEnd = last.Run.Status.Final() && (err == nil || isTooLarge)
	if err != nil {
		c.events.send("error", errorAnswer{[]errorItem{{Description: c.errorForCaller(ctx, err).Error()}}})
	} else {
		c.events.send("result", answer)
	}
	_ = c.events.flush() // an error means that the caller has disconnected
}

// describeCall is newCallAnswer within the budget for expensive work, and without the parts that the caller may not see.
func (s *server) describeCall(ctx context.Context, view state.View, run *state.Run) (callAnswer, error) {
	if run.Status.Final() {
		if err := cpubudget.YieldIfLarge(ctx, row{run: run}.size(view, true)-len(run.Input)); err != nil {
			return callAnswer{}, err
		}
	}
	answer, err := newCallAnswer(view, run)
	if s.isForBrowsers {
		answer = answer.forBrowser(view, run)
	}
	return answer, err
}

// waiter returns the waiter for the caller's run. It also finds the run in the history, and ends the wait if the caller's
// token becomes invalid.
func (c *waitingCall) waiter(ctx context.Context) *class.Waiter {
	return &class.Waiter{
		Hub: c.Hub, Limit: c.limit, NodeEnd: c.nodeEnd.Done(), Evicted: c.evicted,
		Read: func() (state.View, *state.Run, error) {
			view, run, err := c.calls.Run(ctx, c.claims.Tenant, "run", c.run)
			if err == nil {
				err = c.Verifier.CheckValid(c.claims)
			}
			return view, run, err
		},
	}
}
