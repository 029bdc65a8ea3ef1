package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// defaultLogLines is the default limit of log lines.
const defaultLogLines = 1000

// ListLogs returns the latest log lines of a run, a task run or a sticky key, in the order in which the cluster received
// them.
func (s *Service) ListLogs(ctx context.Context, r *limpetv1.ListLogsRequest) (*limpetv1.ListLogsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	switch {
	case r.GetRun() == "" && r.GetStickyKey() == "":
		return nil, input.Invalid("run", "", "must not be empty", "set either run or sticky_key")
	case r.GetRun() != "" && r.GetStickyKey() != "":
		return nil, input.Invalid("sticky_key", r.GetStickyKey(), "must be empty if run is set", "set either run or sticky_key")
	case r.GetStickyKey() != "":
		return s.listKeyLogs(ctx, tenant, r)
	}
	v, tasks, err := s.findLoggedTasks(ctx, tenant, r.GetRun())
	if err != nil {
		return nil, err
	}
	limit := rowLimit(r.GetLimit(), defaultLogLines)
	var lines []*state.LogLine
	names := map[state.TaskRunID]string{}
	for _, t := range tasks {
		names[t.ID] = v.Task(t).Name
		for l := range v.Logs(t.ID) {
			if uint64(l.Seq) > r.GetAfter() {
				lines = append(lines, l)
			}
		}
	}
	slices.SortStableFunc(lines, func(a, b *state.LogLine) int { return cmp.Compare(a.Seq, b.Seq) })
	out := &limpetv1.ListLogsResponse{More: len(lines) > limit}
	for _, l := range lines[max(0, len(lines)-limit):] {
		out.Lines = append(out.Lines, loggedLine(l, names[l.Task]))
	}
	return out, nil
}

func loggedLine(l *state.LogLine, taskName string) *limpetv1.LoggedLine {
	return &limpetv1.LoggedLine{
		Seq: uint64(l.Seq), AtMs: nanosToMillis(l.Wall), RunId: string(l.Run), Task: taskName, TaskRunId: string(l.Task), Attempt: l.Attempt,
		Level: l.Level, Message: l.Message,
	}
}

// findLoggedTasks returns the task runs with the given id: all task runs of a run, or a single one. It also returns a
// view that contains them.
func (s *Service) findLoggedTasks(ctx context.Context, tenant state.TenantID, id string) (state.View, []*state.TaskRun, error) {
	v, run, err := s.findRunInStateOrHistory(ctx, tenant, id)
	if err == nil {
		var tasks []*state.TaskRun
		for _, t := range run.Tasks {
			if task, ok := v.TaskRun(t); ok {
				tasks = append(tasks, task)
			}
		}
		return v, tasks, nil
	}
	if no, ok := apierror.RefusalOf(err); !ok || no.Code != fsm.CodeNotFound || !ids.Valid(id) {
		return v, nil, err
	}
	view, t, other := s.calls.TaskRun(ctx, tenant, "run", state.TaskRunID(id))
	if other != nil {
		return v, nil, err
	}
	return view, []*state.TaskRun{t}, nil
}

// maxStreamedBytes limits the streamed text of all tasks in the answer of GetRun.
const maxStreamedBytes = 256 << 10

// streamedText returns up to limit bytes from the end of a task run's latest stream, and the number of bytes before them.
// Bytes that aren't UTF-8 are replaced.
func streamedText(v state.View, task state.TaskRunID, limit int) (text string, omitted int64) {
	last := v.LastChunk(task)
	if last == nil {
		return "", 0
	}
	var all []byte
	for c := range v.Chunks(task, last.Attempt, 0) {
		if all = append(all, c.Message...); c.IsJSON {
			all = append(all, '\n')
		}
		if c.IsDropped {
			all = append(all, "\n[the rest of the text was dropped at a limit]\n"...)
		}
	}
	start := max(0, len(all)-limit)
	for start > 0 && start < len(all) && !utf8.RuneStart(all[start]) {
		start++
	}
	return strings.ToValidUTF8(string(all[start:]), string(utf8.RuneError)), int64(start)
}
