package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// eventPageClient returns one prepared response after another to a command with --follow.
type eventPageClient struct {
	limpetv1.AdminClient

	responses []func() ([]*limpetv1.ClusterEvent, error)
	after     []uint64 // the field After of each request
	stop      context.CancelFunc
}

func (l *eventPageClient) ListEvents(_ context.Context, r *limpetv1.ListEventsRequest, _ ...grpc.CallOption) (*limpetv1.ListEventsResponse, error) {
	l.after = append(l.after, r.GetAfter())
	if len(l.responses) == 0 {
		l.stop()
		return nil, status.Error(codes.Canceled, "over")
	}
	next := l.responses[0]
	l.responses = l.responses[1:]
	events, err := next()
	return &limpetv1.ListEventsResponse{Events: events}, err
}

// --follow must print each event once and in order, also if there is an election in between.
func TestFollowEventsDuringElection(t *testing.T) {
	event := func(seq uint64) *limpetv1.ClusterEvent {
		return &limpetv1.ClusterEvent{Seq: seq, Type: "lease", Code: "E" + strings.Repeat("I", int(seq))}
	}
	gives := func(list ...*limpetv1.ClusterEvent) func() ([]*limpetv1.ClusterEvent, error) {
		return func() ([]*limpetv1.ClusterEvent, error) { return list, nil }
	}
	fails := func(code codes.Code) func() ([]*limpetv1.ClusterEvent, error) {
		return func() ([]*limpetv1.ClusterEvent, error) { return nil, status.Error(code, "no leader") }
	}
	for _, c := range []struct {
		name  string
		looks []func() ([]*limpetv1.ClusterEvent, error)
		want  string // the expected codes of the printed events
		after []uint64
		code  codes.Code
	}{
		{"an election", []func() ([]*limpetv1.ClusterEvent, error){gives(event(2), event(1)), fails(codes.Unavailable), gives(), gives(event(3))}, "TIME EI EII EIII", []uint64{0, 2, 2, 2, 3}, codes.OK},
		{"two elections", []func() ([]*limpetv1.ClusterEvent, error){gives(event(1)), fails(codes.Unavailable), fails(codes.DeadlineExceeded), gives(event(2)), fails(codes.Unavailable), gives(event(3))}, "TIME EI EII EIII", []uint64{0, 1, 1, 1, 2, 2, 3}, codes.OK},
		{"nobody answers", []func() ([]*limpetv1.ClusterEvent, error){fails(codes.Unavailable)}, "", []uint64{0}, codes.Unavailable},
		{"no right", []func() ([]*limpetv1.ClusterEvent, error){gives(event(1)), fails(codes.PermissionDenied)}, "TIME EI", []uint64{0, 1}, codes.PermissionDenied},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, time.Duration(len(c.after)-1)*followInterval, func(t *testing.T) {
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var out strings.Builder
				own := &client{io: stdio{out: &out}, output: output.Table, timeout: time.Minute}
				l := &eventPageClient{responses: c.looks, stop: stop}
				err := pollUntilEnd(ctx, l, own.timeout, own.newEventPoller(&limpetv1.ListEventsRequest{}))
				if status.Code(err) != c.code {
					t.Errorf("got the error %v, want %v", err, c.code)
				}
				var words []string
				for line := range strings.Lines(out.String()) {
					f := strings.Fields(line)
					if f[0] == "TIME" {
						words = append(words, f[0])
						continue
					}
					words = append(words, f[3])
				}
				if got := strings.Join(words, " "); got != c.want || !slices.Equal(l.after, c.after) {
					t.Errorf("printed %q after requests with After %v, want %q and %v\n%s", got, l.after, c.want, c.after, out.String())
				}
			})
		})
	}
}

// busyRunClient is a fake client of a cluster with one run. The run logs more lines between two requests than --limit
// allows for the first request.
type busyRunClient struct {
	limpetv1.AdminClient

	lines, requestCount int
}

func (c *busyRunClient) GetRun(context.Context, *limpetv1.GetRunRequest, ...grpc.CallOption) (*limpetv1.GetRunResponse, error) {
	c.requestCount++
	out := &limpetv1.GetRunResponse{Run: &limpetv1.RunInfo{}}
	if c.requestCount == 3 {
		out.Run.FinishedMs = 1
	}
	return out, nil
}

func (c *busyRunClient) ListLogs(_ context.Context, r *limpetv1.ListLogsRequest, _ ...grpc.CallOption) (*limpetv1.ListLogsResponse, error) {
	const burst = 5
	c.lines += burst
	out := &limpetv1.ListLogsResponse{}
	first := max(int(r.GetAfter()), c.lines-int(r.GetLimit()))
	for seq := first + 1; seq <= c.lines; seq++ {
		out.Lines = append(out.Lines, &limpetv1.LoggedLine{Seq: uint64(seq), Message: fmt.Sprint("line-", seq)})
	}
	return out, nil
}

func TestLogLimitAppliesToExistingLines(t *testing.T) {
	testkit.Within(t, 2*followInterval, func(t *testing.T) {
		var out strings.Builder
		own := &client{io: stdio{out: &out}, output: output.Table, timeout: time.Minute}
		if err := pollUntilEnd(t.Context(), &busyRunClient{}, own.timeout, own.newLogPoller(&limpetv1.ListLogsRequest{Run: "r", Limit: 2}, true)); err != nil {
			t.Fatal(err)
		}
		var got []string
		for word := range strings.FieldsSeq(out.String()) {
			if n, ok := strings.CutPrefix(word, "line-"); ok {
				got = append(got, n)
			}
		}
		if want := strings.Fields("4 5 6 7 8 9 10 11 12 13 14 15"); !slices.Equal(got, want) {
			t.Errorf("printed the lines %v, want %v", got, want)
		}
	})
}

// endedRunClient is a fake client of a cluster with a single run. The run has one task and has ended.
type endedRunClient struct{ limpetv1.AdminClient }

func (endedRunClient) GetRun(_ context.Context, r *limpetv1.GetRunRequest, _ ...grpc.CallOption) (*limpetv1.GetRunResponse, error) {
	if r.GetId() != "run" {
		return nil, status.Error(codes.NotFound, "no such run")
	}
	return &limpetv1.GetRunResponse{Run: &limpetv1.RunInfo{Id: "run", FinishedMs: 1}}, nil
}

func (endedRunClient) Explain(_ context.Context, r *limpetv1.ExplainRequest, _ ...grpc.CallOption) (*limpetv1.Explanation, error) {
	if r.GetId() != "task" || r.GetKind() != "task" {
		return nil, status.Error(codes.NotFound, "no such task run")
	}
	return &limpetv1.Explanation{RunId: "run"}, nil
}

func TestHasEndedAcceptsTaskRunID(t *testing.T) {
	for id, want := range map[string]codes.Code{"run": codes.OK, "task": codes.OK, "other": codes.NotFound} {
		if ended, err := hasEnded(t.Context(), endedRunClient{}, id); ended != (want == codes.OK) || status.Code(err) != want {
			t.Errorf("%s has ended: %t, %v", id, ended, err)
		}
	}
}

// --watch must print each change once. While no node answers, it must show the last output together with the error.
func TestWatchPrintsChangesOnce(t *testing.T) {
	down := &exitError{code: exitUnavailable, err: errors.New("nobody answers")}
	for name, c := range map[string]struct {
		shows []string
		errs  []error
		want  string
		err   error
		took  time.Duration
	}{
		"it changes twice":            {[]string{"a", "a", "b", "b", "a"}, []error{nil, nil, nil, nil, errWatchDone}, "a|b|a", nil, 8 * time.Second},
		"no node answers for a while": {[]string{"a", "", "", "b"}, []error{nil, down, down, errWatchDone}, "a|a nobody answers|b", nil, 6 * time.Second},
		"no node answers twice":       {[]string{"a", "", "b", "", "b"}, []error{nil, down, nil, down, errWatchDone}, "a|a nobody answers|b|b nobody answers|b", nil, 8 * time.Second},
		"no node answers at first":    {[]string{""}, []error{down}, "", down, 0},
		"it is not there any more":    {[]string{"a", ""}, []error{nil, &exitError{code: exitNotFound, err: errors.New("gone")}}, "a", errors.New("gone"), 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out strings.Builder
				own, i, began := &client{io: stdio{out: &out}, output: output.Table}, 0, time.Now()
				err := own.watch(t.Context(), 2*time.Second, func() error {
					i++
					if c.shows[i-1] != "" {
						own.printLine("%s", c.shows[i-1])
					}
					return c.errs[i-1]
				})
				var got []string
				for part := range strings.SplitSeq(strings.ReplaceAll(out.String(), "\n\nnobody", " nobody"), "\n\n") {
					got = append(got, strings.TrimSpace(part))
				}
				if strings.Join(got, "|") != c.want || (err == nil) != (c.err == nil) || (err != nil && err.Error() != c.err.Error()) || time.Since(began) != c.took {
					t.Errorf("printed %q and returned after %v with %v", out.String(), time.Since(began), err)
				}
			})
		})
	}
}

// preparedLogClient answers ListLogs with prepared values.
type preparedLogClient struct {
	limpetv1.AdminClient

	answer *limpetv1.ListLogsResponse
	err    error
	after  []uint64 // the field After of each request
}

func (c *preparedLogClient) ListLogs(_ context.Context, r *limpetv1.ListLogsRequest, _ ...grpc.CallOption) (*limpetv1.ListLogsResponse, error) {
	c.after = append(c.after, r.GetAfter())
	return c.answer, c.err
}

func TestFollowingAKeyReportsMissingLines(t *testing.T) {
	var out, notes strings.Builder
	own, node := &client{io: stdio{out: &out, err: &notes}, output: output.Table}, &preparedLogClient{}
	poll := own.newKeyLogPoller(&limpetv1.ListLogsRequest{StickyKey: "chat/17", Limit: 1})
	at := time.Date(2026, 3, 4, 5, 6, 7, 0, time.Local).UnixMilli()
	line := func(seq uint64) []*limpetv1.LoggedLine {
		return []*limpetv1.LoggedLine{{Seq: seq, AtMs: at, Task: "say", Level: "WARN", Message: "a\x1b[2Jb"}}
	}
	for i, step := range []struct {
		answer *limpetv1.ListLogsResponse
		note   string
	}{
		{&limpetv1.ListLogsResponse{Lines: line(5), More: true}, "--limit"},
		{&limpetv1.ListLogsResponse{}, ""},
		{&limpetv1.ListLogsResponse{Lines: line(9), More: true}, "left out"},
		{&limpetv1.ListLogsResponse{Lines: line(10)}, ""},
	} {
		notes.Reset()
		node.answer = step.answer
		if ended, err := poll(t.Context(), node); ended || err != nil || !strings.Contains(notes.String(), step.note) || (step.note == "" && notes.Len() > 0) {
			t.Errorf("request %d: got %t, %v and the note %q, want the note %q", i, ended, err, notes.String(), step.note)
		}
	}
	if got := out.String(); strings.Count(got, "2026-03-04 05:06:07.000 say WARN a") != 3 || strings.Contains(got, "\x1b") || !slices.Equal(node.after, []uint64{0, 5, 5, 9}) {
		t.Errorf("printed %q after requests with After %v", got, node.after)
	}
}
