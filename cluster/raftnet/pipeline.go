package raftnet

import (
	"sync"

	"github.com/hashicorp/raft"
)

// pipeline wraps a pipeline of Raft's library, and closes it after the first answer that is not a success. Raft reads
// no further answers after such an answer. A sender that has not noticed the failure yet would block forever, the
// follower would get no more entries from this leader, and Raft could not be shut down.
type pipeline struct {
	raft.AppendPipeline
	pipelineHooks
	answers chan raft.AppendFuture
	done    chan struct{}
	once    sync.Once
}

type pipelineHooks struct {
	prepare   func(*raft.AppendEntriesRequest) *raft.AppendEntriesRequest // returns the request to send for each message
	receive   func(raft.AppendFuture) raft.AppendFuture                   // returns the answer that Raft gets, or nil for none
	onSuccess func(raft.AppendFuture)                                     // receives each successful answer before Raft does
}

func newPipeline(inner raft.AppendPipeline, hooks pipelineHooks) *pipeline {
	p := &pipeline{AppendPipeline: inner, pipelineHooks: hooks, answers: make(chan raft.AppendFuture), done: make(chan struct{})}
	go p.forwardAnswers()
	return p
}

// forwardAnswers passes answers to Raft until the pipeline is closed or has failed.
func (p *pipeline) forwardAnswers() {
	for {
		select {
		case f := <-p.AppendPipeline.Consumer():
			if f = p.receive(f); f == nil {
				continue
			}
			bad := f.Error() != nil || !f.Response().Success || f.Response().Term > f.Request().Term
			if !bad {
				p.onSuccess(f)
			}
			select {
			case p.answers <- f:
			case <-p.done:
				return
			}
			if bad {
				_ = p.AppendPipeline.Close()
				return
			}
		case <-p.done:
			return
		}
	}
}

// AppendEntries implements raft.AppendPipeline. It sends the entries in messages of limited size. Raft gets a response
// to each message, together with the request in that message. It counts the entries of that request as stored, and not
// all of args.Entries.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	for sent := 0; ; {
		next := sent + countEntriesThatFit(args.Entries[sent:])
		if next == len(args.Entries) {
			return p.AppendPipeline.AppendEntries(p.prepare(subRequest(args, sent, next)), resp)
		}
		if _, err := p.AppendPipeline.AppendEntries(p.prepare(subRequest(args, sent, next)), new(raft.AppendEntriesResponse)); err != nil {
			return nil, err
		}
		sent = next
	}
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.answers }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.once.Do(func() { close(p.done) })
	return p.AppendPipeline.Close()
}
