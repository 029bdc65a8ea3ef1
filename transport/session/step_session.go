package session

import (
	"context"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// StepSession records in the state that a worker's stream for the steps of durable tasks is open at this node. Only one
// goroutine can use it at a time.
type StepSession struct {
	hub    *Hub
	worker state.WorkerID
	caller state.Caller
	id     state.SessionID
	// mayBeRecorded is true if Attach was called, and the cluster has not confirmed a Detach since.
	mayBeRecorded bool
}

// NewStepSession returns the session for a stream of steps, which is not recorded yet. The caller must call Close.
func (h *Hub) NewStepSession(w state.WorkerID, caller state.Caller) *StepSession {
	return &StepSession{hub: h, worker: w, caller: caller, id: h.nextSessionID()}
}

// Attach records that the stream is open. It returns the durable attempts that may have lost a frame since the worker's
// previous stream, by task run. The error is a refusal if the worker doesn't exist or is another process.
func (s *StepSession) Attach(ctx context.Context) (map[state.TaskRunID]int32, error) {
	backend := s.hub.cfg.Backend
	s.mayBeRecorded = true
	res, err := backend.ProposeWithin(ctx, call.LeaderTimeout, &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{
		AttachSession: &limpetv1.AttachSession{
			WorkerId: string(s.worker), Node: string(backend.Name()), Session: string(s.id), Token: s.caller.Token, Steps: true,
		},
	}})
	if err != nil {
		return nil, err
	}
	if res.Refusal != nil {
		return nil, res.Refusal
	}
	held := map[state.TaskRunID]int32{}
	for i := 0; i+1 < len(res.IDs); i += 2 {
		// The state machine has written the text, so it is a number.
		attempt, _ := strconv.ParseInt(res.IDs[i+1], 10, 32)
		held[state.TaskRunID(res.IDs[i])] = int32(attempt)
	}
	return held, nil
}

// Detach records that the stream is about to end. If that fails, Close tries again.
func (s *StepSession) Detach(ctx context.Context) {
	if s.mayBeRecorded {
		cmd := &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: s.detachCommand()}}
		_, err := s.hub.cfg.Backend.ProposeWithin(ctx, call.LeaderTimeout, cmd)
		s.mayBeRecorded = err != nil
	}
}

// Close records in the background that the stream has ended. If this node is stopping, it leaves that to the leader, which
// notices that the node is gone.
func (s *StepSession) Close(ctx context.Context) {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if s.mayBeRecorded && !h.stopped {
		h.background.Go(func() { h.reportStreamEnd(context.WithoutCancel(ctx), s.detachCommand()) })
	}
}

func (s *StepSession) detachCommand() *limpetv1.DetachSession {
	return &limpetv1.DetachSession{WorkerId: string(s.worker), Session: string(s.id), Steps: true}
}
