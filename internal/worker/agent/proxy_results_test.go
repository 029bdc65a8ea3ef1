package agent

import (
	"io"
	"strconv"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
)

// resultRequests is the program's side of a stream. It sends a request for each run, and then closes the stream.
type resultRequests struct {
	grpc.ServerStream

	runs []int
}

// RecvMsg implements [grpc.ServerStream].
func (q *resultRequests) RecvMsg(m any) error {
	if len(q.runs) == 0 {
		return io.EOF
	}
	var err error
	m.(*rawMessage).data, err = proto.Marshal(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: strconv.Itoa(q.runs[0])}) //nolint:forcetypeassert // the proxy receives all messages as this type
	q.runs = q.runs[1:]
	return err
}

// The agent must not request results again that it has received, and must not keep them forever.
func TestOpenRequestsMoveToNextNode(t *testing.T) {
	const all, every = 5000, 10
	asked := &resultRequests{runs: []int{0, 0}} // some SDKs send a request twice
	for i := 1; i < all; i++ {
		asked.runs = append(asked.runs, i)
	}
	w := &resultStream{stream: asked, openRequests: map[string]rawMessage{}, changed: make(chan struct{}, 1)}
	w.readRequests()
	answer := func(of func(run int) bool) {
		for i := range all {
			if of(i) {
				data, err := proto.Marshal(&compat.WorkflowRunEvent{WorkflowRunId: strconv.Itoa(i)})
				if err != nil {
					t.Fatal(err)
				}
				w.removeRun(&rawMessage{data})
			}
		}
	}
	answer(func(run int) bool { return run%every != 0 })
	if len(w.runOrder) > all/2 || w.isDone() {
		t.Errorf("%d runs are open, but the list has %d elements; done: %v", len(w.openRequests), len(w.runOrder), w.isDone())
	}
	w.queueOpenRequests()
	for i, f := range w.queue {
		var r compat.SubscribeToWorkflowRunsRequest
		if err := proto.Unmarshal(f.data, &r); err != nil || r.GetWorkflowRunId() != strconv.Itoa(i*every) {
			t.Fatalf("request %d is for run %s, %v", i, r.GetWorkflowRunId(), err)
		}
	}
	if len(w.queue) != all/every {
		t.Errorf("the next node gets requests for %d runs", len(w.queue))
	}
	if answer(func(run int) bool { return run%every == 0 }); !w.isDone() {
		t.Error("done returned false after the last result")
	}
}
