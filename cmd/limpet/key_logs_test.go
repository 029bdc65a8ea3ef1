package main

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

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
	node.answer, node.err = nil, status.Error(codes.NotFound, "no such run")
	if _, err := poll(t.Context(), node); err == nil || !strings.Contains(err.Error(), "upgrade") {
		t.Errorf("with an older node, got the error %v", err)
	}
}
