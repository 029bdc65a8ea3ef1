package raftnet

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// stuckPipeline blocks senders until it is closed. The library's pipeline does the same when its answers are not read.
type stuckPipeline struct {
	answers chan raft.AppendFuture
	closed  chan struct{}
}

func (p *stuckPipeline) AppendEntries(*raft.AppendEntriesRequest, *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	<-p.closed
	return nil, raft.ErrPipelineShutdown
}

func (p *stuckPipeline) Consumer() <-chan raft.AppendFuture { return p.answers }

func (p *stuckPipeline) Close() error {
	select {
	case <-p.closed:
	default:
		close(p.closed)
	}
	return nil
}

// answeredFuture is a future with an answer.
type answeredFuture struct {
	raft.AppendFuture
	success bool
}

func (answeredFuture) Error() error { return nil }

func (answeredFuture) Request() *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{Term: 2}
}

func (a answeredFuture) Response() *raft.AppendEntriesResponse {
	return &raft.AppendEntriesResponse{Term: 2, Success: a.success}
}

func TestFailedPipelineDoesNotBlockSenders(t *testing.T) {
	for _, success := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			inner := &stuckPipeline{answers: make(chan raft.AppendFuture, 1), closed: make(chan struct{})}
			var noted atomic.Int32
			p := newPipeline(inner, pipelineHooks{
				prepare:   func(r *raft.AppendEntriesRequest) *raft.AppendEntriesRequest { return r },
				receive:   func(f raft.AppendFuture) raft.AppendFuture { return f },
				onSuccess: func(raft.AppendFuture) { noted.Add(1) },
			})
			sent := make(chan error, 1)
			go func() {
				_, err := p.AppendEntries(&raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
				sent <- err
			}()
			inner.answers <- answeredFuture{success: success}
			<-p.Consumer() // Raft reads no further answers if this one is not a success
			if got := noted.Load() == 1; got != success {
				t.Errorf("answer with success %t: got recorded %t", success, got)
			}
			time.Sleep(time.Minute)
			select {
			case err := <-sent:
				if success {
					t.Errorf("the pipeline was closed after a success: %v", err)
				}
			default:
				if !success {
					t.Error("the sender still waits after the pipeline failed")
				}
			}
			if err := p.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}
