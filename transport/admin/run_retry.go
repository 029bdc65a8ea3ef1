package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// maxRunsPerRetry limits the runs of one call. A call that changes runs is also limited to one second at its rate.
	maxRunsPerRetry = 1000
	// commandsPerSecond is the number of steps in which a retry starts the runs of one second.
	commandsPerSecond = 5
	// maxRetryPause limits how long a call waits for its rate if its runs have many children, so that clients don't give up.
	maxRetryPause = 5 * time.Second
)

// retryCursor is the progress of a retry. It contains all that the next call needs, so any node can continue.
//
// A filter visits runs by their ends, the latest first, and begins at endedBy. A run that starts again gets a later end. So
// it is never selected twice, whether it is in memory or in the history, and however often a call is repeated.
type retryCursor struct {
	operation string        // identifies the entry in the audit log
	endedBy   state.Instant // cluster time of the first call
	nowMillis int64         // time of the first call, from which since_seconds counts back
	handled   int           // for a list of IDs: how many of them earlier calls have handled
	before    state.RunEnd  // for a filter: the last run that earlier calls have handled, or zero
}

func (c *retryCursor) String() string {
	return fmt.Sprintf("%s.%d.%d.%d.%d.%s", c.operation, c.endedBy, c.nowMillis, c.handled, c.before.At, c.before.Run)
}

func parseRetryCursor(field, text string) (c retryCursor, err error) {
	_, err = fmt.Sscanf(strings.ReplaceAll(text, ".", " ")+"|", "%s %d %d %d %d %s", &c.operation, &c.endedBy, &c.nowMillis, &c.handled, &c.before.At, &c.before.Run)
	c.before.Run = state.RunID(strings.TrimSuffix(string(c.before.Run), "|"))
	if err != nil || c.String() != text || !ids.Valid(c.operation) || c.endedBy <= 0 || c.handled < 0 || c.before.At > c.endedBy {
		return c, input.Invalid(field, input.Shorten(text), "must be the value of `next` or `start` from an earlier answer", "omit it to begin a new retry")
	}
	return c, nil
}

// retryPart contains the runs that one call handles.
type retryPart struct {
	ids     []string
	cursors []retryCursor // cursors[i] continues after ids[i]
	next    *retryCursor  // continues after the part; nil if it is the last one
	// refusals contains the code of each refused call that a filter has selected, by the ID of its run.
	refusals map[string]string
}

// noteRefusals adds a note if a retry includes refused calls, which their callers don't expect to run later.
func (p *retryPart) noteRefusals(res *limpetv1.RetryRunsResponse) {
	note := &limpetv1.RetryNote{Code: "REFUSED"}
	for _, id := range res.GetRuns() {
		if code := p.refusals[id]; code != "" {
			note.Runs++
			note.ExampleRun, note.Text = id, "its method has refused the call with the code "+code+", and may accept it now"
		}
	}
	if note.GetRuns() > 0 {
		res.Notes = append(res.Notes, note)
	}
}

// RetryRuns retries or replays the next part of the selected runs, or previews this.
func (s *Service) RetryRuns(ctx context.Context, r *limpetv1.RetryRunsRequest) (*limpetv1.RetryRunsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	options, cursor, err := retryOptions(r)
	if err != nil {
		return nil, err
	}
	options.TenantId, options.Actor = string(tenant), call.CallerActor(ctx)
	replay, err := s.calls.NewReplay(ctx, options)
	if err != nil {
		return nil, err
	}
	if r.GetCursor() == "" {
		cursor = retryCursor{operation: options.GetOperation(), endedBy: s.view().Now(), nowMillis: s.cfg.Now().UnixMilli()}
	}
	options.EndedBy, replay.IsPreview, replay.IsForced = int64(cursor.endedBy), r.GetPreview(), r.GetForce()
	replay.Result.Start = (&retryCursor{operation: cursor.operation, endedBy: cursor.endedBy, nowMillis: cursor.nowMillis}).String()

	rate, limit := int(cmp.Or(r.GetRate(), call.DefaultRetryRate)), maxRunsPerRetry
	if !r.GetPreview() {
		limit = min(limit, rate)
	}
	var part retryPart
	if r.GetFilter() != nil {
		part, err = s.selectByFilter(ctx, r, options, cursor, min(limit, rowLimit(r.GetFilter().GetLimit(), limit)))
	} else {
		part, err = s.selectByIDs(ctx, tenant, r.GetIds(), cursor, limit)
	}
	if err == nil {
		err = replay.FindOutdatedCalls(ctx, part.ids)
	}
	if err != nil {
		return nil, err
	}
	done, err := applyAtRate(ctx, replay, part.ids, rate)
	switch {
	case err != nil && done == 0:
		return nil, err
	case done < len(part.ids): // after an error, the caller must learn what was done; its next call may get the error again
		replay.Result.Next = part.cursors[done-1].String()
	case part.next != nil:
		replay.Result.Next = part.next.String()
	}
	part.noteRefusals(replay.Result)
	return replay.Result, nil
}

// retryOptions checks a request, and returns the options of its commands and its cursor, which is zero in the first call.
func retryOptions(r *limpetv1.RetryRunsRequest) (options *limpetv1.ReplayTasks, cursor retryCursor, err error) {
	switch n := len(r.GetIds()); {
	case (n == 0) == (r.GetFilter() == nil):
		return nil, cursor, input.Invalid("ids", strconv.Itoa(n)+" IDs", "set either ids or filter", "")
	case n > maxRunsPerRetry:
		return nil, cursor, input.Invalid("ids", strconv.Itoa(n)+" IDs", "must have at most 1000 entries", "use a filter, or several requests")
	case r.GetAllTasks() && r.GetIfStateGone() != "":
		return nil, cursor, input.Invalid("if_state_gone", r.GetIfStateGone(), "must be empty if all tasks run again", "")
	}
	options = &limpetv1.ReplayTasks{KeepCompleted: !r.GetAllTasks(), Latest: r.GetLatest()}
	if options.IfStateGone, err = call.ParseIfStateGone("if_state_gone", r.GetIfStateGone()); err == nil && r.GetCursor() != "" {
		cursor, err = parseRetryCursor("cursor", r.GetCursor())
	}
	options.Operation = cursor.operation
	return options, cursor, cmp.Or(err, input.Range("rate", r.GetRate(), 0, call.MaxRetryRate))
}

// selectByIDs returns up to limit of the named runs that earlier calls have not handled.
func (s *Service) selectByIDs(ctx context.Context, tenant state.TenantID, names []string, cursor retryCursor, limit int) (part retryPart, err error) {
	for ; cursor.handled < len(names) && len(part.ids) < limit; part.cursors = append(part.cursors, cursor) {
		_, run, err := s.findRunInStateOrHistory(ctx, tenant, names[cursor.handled])
		if err != nil {
			return part, err
		}
		part.ids = append(part.ids, string(run.ID))
		cursor.handled++
	}
	if cursor.handled < len(names) {
		part.next = &cursor
	}
	return part, nil
}

// selectByFilter returns the next limit runs that match the filter of a request. It describes the filter in options.
func (s *Service) selectByFilter(
	ctx context.Context, r *limpetv1.RetryRunsRequest, options *limpetv1.ReplayTasks, cursor retryCursor, limit int,
) (part retryPart, err error) {
	v := s.view()
	f, err := runFilter(ctx, v, state.TenantID(options.GetTenantId()), r.GetFilter(), time.UnixMilli(cursor.nowMillis))
	if err != nil {
		return part, err
	}
	if f.Statuses, err = retryStatuses(r); err != nil {
		return part, err
	}
	if err := s.calls.RequireWholeHistory(f); err != nil {
		return part, err
	}
	options.Selection = f.Describe(v)
	var stop retryCursor
	if r.GetStop() != "" {
		if stop, err = parseRetryCursor("stop", r.GetStop()); err != nil {
			return part, err
		}
	}
	part.refusals = map[string]string{}
	resume, err := s.visitEndedRuns(ctx, v, f, cmp.Or(cursor.before, state.RunEnd{At: cursor.endedBy + 1}), func(row *runindex.Row) bool {
		if row.End.Before(stop.before) {
			return false
		}
		if len(part.ids) == limit {
			part.next = new(cursor)
			return false
		}
		if row.Refusal != "" {
			part.refusals[string(row.End.Run)] = row.Refusal
		}
		cursor.before = row.End
		part.ids, part.cursors = append(part.ids, string(row.End.Run)), append(part.cursors, cursor)
		return true
	})
	if resume != nil && stop.before.Before(*resume) {
		cursor.before, part.next = *resume, &cursor
	}
	return part, err
}

// retryStatuses returns the statuses that the filter of a request selects.
func retryStatuses(r *limpetv1.RetryRunsRequest) ([]state.Status, error) {
	allowed, fallback := []state.Status{state.Failed, state.Cancelled}, []state.Status{state.Failed}
	if r.GetAllTasks() {
		allowed, fallback = append(allowed, state.Completed), nil
	}
	text := r.GetFilter().GetStatus()
	statuses, waiting, err := parseStatuses(refusedAsFailed(text))
	if err != nil || waiting || slices.ContainsFunc(statuses, func(s state.Status) bool { return !slices.Contains(allowed, s) }) {
		return nil, input.Invalid("status", text, "must be "+choice.Or(choice.Lower(choice.Names(allowed))), "")
	}
	if len(statuses) == 0 {
		return fallback, nil
	}
	return statuses, nil
}

// applyAtRate starts runs again, at most rate per second. It returns how many of the runs it has handled, which
// are not all if their child runs have used up the second.
func applyAtRate(ctx context.Context, replay *call.Replay, runs []string, rate int) (done int, err error) {
	if replay.IsPreview {
		return replay.Apply(ctx, runs)
	}
	began := time.Now()
	for step := range slices.Chunk(runs, max(1, rate/commandsPerSecond)) {
		n, err := replay.Apply(ctx, step)
		if done += n; err != nil {
			return done, err
		}
		if len(runs) == 1 && rate > 1 {
			break // nobody should wait for a single run
		}
		started := len(replay.Result.GetRuns())
		pause := time.NewTimer(time.Until(began.Add(min(maxRetryPause, time.Duration(started)*time.Second/time.Duration(rate)))))
		err = cpubudget.Wait(ctx, func() error {
			select {
			case <-pause.C:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		if err != nil || started >= rate {
			return done, err
		}
	}
	return done, nil
}
