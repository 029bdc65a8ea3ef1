package rest

import (
	"net/http"
	"strconv"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
)

// maxAttempt is the largest attempt number that a request can contain.
const maxAttempt = 1 << 30

// getTask describes a task run or one of its earlier attempts. SDKs count attempts from 1.
func (s *server) getTask(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	attempt := q.number("attempt", 0, 1, maxAttempt)
	if q.err != nil {
		return nil, q.err
	}
	view, t, err := s.findTask(r, tenant)
	if err != nil {
		return nil, err
	}
	if latest := int(retryCount(view, t.ID, t.Attempt)) + 1; attempt != 0 && attempt != latest {
		if t = reconstructAttempt(view, t, int32(attempt-1)); t == nil {
			return nil, newRefusal(fsm.CodeNotFound, "attempt", strconv.Itoa(attempt),
				"no such attempt; the latest attempt is "+strconv.Itoa(latest), "omit it for the latest attempt")
		}
	}
	run, _ := view.Run(t.Run)
	return newDescriber(view, true).task(run, t), nil
}

// findTask returns the task run in the path of a request, from the state or from the history. The returned view
// contains the task run and its run.
func (s *server) findTask(r *http.Request, tenant state.TenantID) (view state.View, t *state.TaskRun, err error) {
	id, err := input.ID("task", r.PathValue("task"))
	if err != nil {
		return view, nil, err
	}
	return s.calls.TaskRun(r.Context(), tenant, "task", state.TaskRunID(id))
}
