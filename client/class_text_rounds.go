package limpet

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// The pause after a round grows by 1 ms for each of its attempts, because the nodes' work grows with them.
	minRoundPause, maxRoundPause = 40 * time.Millisecond, 80 * time.Millisecond
	// maxRoundBytes limits a request of a round. Every node accepts this size.
	maxRoundBytes = 60_000
)

// textRounds sends the text of all attempts of a worker together, in rounds, because a request costs the nodes far
// more than a word. It is only an optimisation: after any error, each attempt repeats its own text, and so learns whether its own
// text was refused.
//
// The zero value is ready for use. mu is locked before the mutex of a [textSender].
type textRounds struct {
	mu        sync.Mutex
	waiting   []*roundMember
	isOff     bool // in a fake cluster, whose readers get each chunk at once, also in virtual time
	isRunning bool // until a round has found no text
}

// roundMember is an attempt that waits for a round.
type roundMember struct {
	task     *taskContext
	text     *limpetv1.PutTextRequest // set when the round begins
	isStored chan bool
}

// join returns the chunks that the next round has stored, or nil if the attempt must send its text itself. It returns nil at once
// if the worker has been quiet, and after a value from hurry unless the text is on its way.
func (r *textRounds) join(task *taskContext, hurry <-chan struct{}) []*limpetv1.TextChunk {
	member := &roundMember{task: task, isStored: make(chan bool, 1)}
	if !r.add(member) {
		return nil
	}
	for {
		select {
		case isStored := <-member.isStored:
			if !isStored {
				return nil
			}
			return member.text.GetChunks()
		case <-hurry:
			if r.remove(member) {
				return nil
			}
		case <-task.Done():
			r.remove(member)
			return nil
		}
	}
}

// add adds a member to the next round. It returns false if rounds are off, or if it has to start them first.
func (r *textRounds) add(member *roundMember) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isOff {
		return false
	}
	if !r.isRunning {
		r.isRunning = true
		time.AfterFunc(minRoundPause, r.sendRound)
		return false
	}
	r.waiting = append(r.waiting, member)
	return true
}

// remove returns false if the member's round has begun.
func (r *textRounds) remove(member *roundMember) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting = slices.DeleteFunc(r.waiting, func(m *roundMember) bool { return m == member })
	return member.text == nil
}

func (r *textRounds) sendRound() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isRunning = len(r.waiting) > 0; !r.isRunning {
		return
	}
	time.AfterFunc(min(minRoundPause+time.Duration(len(r.waiting))*time.Millisecond, maxRoundPause), r.sendRound)
	first, count, size := 0, 0, 0
	for i, m := range r.waiting {
		chunks, _ := m.task.execution.text.nextBatch()
		m.text = &limpetv1.PutTextRequest{TaskRunId: m.task.TaskRunID(), Attempt: m.task.RetryCount(), Chunks: chunks}
		more := proto.Size(m.text)
		if count+len(chunks) > limpetv1.MaxChunksPerCall || size+more > maxRoundBytes {
			go sendTogether(r.waiting[first:i])
			first, count, size = i, 0, 0
		}
		count, size = count+len(chunks), size+more
	}
	go sendTogether(r.waiting[first:])
	r.waiting = nil
}

// sendTogether sends one request of a round, and answers its members.
func sendTogether(members []*roundMember) {
	isStored := len(members) > 1 && putTexts(members) == nil
	for _, m := range members {
		m.isStored <- isStored
	}
}

func putTexts(members []*roundMember) error {
	w, request := members[0].task.worker, &limpetv1.PutTextsRequest{}
	for _, m := range members {
		request.Texts = append(request.Texts, m.text)
	}
	return w.client.call(w.reportContext, "send streamed text", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := limpetv1.NewMemberClient(conn).PutTexts(w.withIncarnation(ctx), request)
		return err
	})
}
