package rpc_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// streamingTask is a durable task that streams text. Its chunks go to another node than its steps.
type streamingTask struct {
	*durableWorker
	chunks  *transporttest.Client
	attempt *compat.AssignedAction
	index   int64
}

func newStreamingTask(t *testing.T, level int32) *streamingTask {
	t.Helper()
	cluster := transporttest.New(t, transporttest.Config{Nodes: 2, Level: level})
	w := newDurableWorkerIn(t, cluster, compat.SDKS_GO)
	def := retriedWorkflow("agent", 100)
	def.Tasks[0].IsDurable, def.Tasks[0].Timeout = true, "24h"
	w.client.PutWorkflow(t, def)
	return &streamingTask{durableWorker: w, chunks: cluster.Nodes[1].Client(t), attempt: w.startTask()}
}

func (s *streamingTask) put(index *int64, text string) error {
	_, err := s.chunks.Events.PutStreamEvent(s.t.Context(), &compat.PutStreamEventRequest{
		TaskRunExternalId: s.attempt.GetTaskRunExternalId(), EventIndex: index, Message: []byte(text),
	})
	return err
}

// play plays the words of a script. A word that begins with "/" is an action. "2=x" streams x with the index 2, "=x"
// streams it without an index, and any other word is streamed with the next index.
func (s *streamingTask) play(script string) {
	s.t.Helper()
	for word := range strings.FieldsSeq(script) {
		var err error
		number, text, hasIndex := strings.Cut(word, "=")
		switch {
		case strings.HasPrefix(word, "/"):
			err = s.act(word)
			s.frames.Arrived(s.t)
		case hasIndex && number == "":
			err = s.put(nil, text)
		case hasIndex:
			index, _ := strconv.ParseInt(number, 10, 64)
			err = s.put(&index, text)
		default:
			err = s.put(new(s.index), word)
			s.index++
		}
		if err != nil {
			s.t.Fatalf("%.20s: %v", word, err)
		}
	}
}

func (s *streamingTask) act(action string) (err error) {
	task := s.attempt.GetTaskRunExternalId()
	switch action {
	case "/sleep":
		s.sleep(s.attempt, "1h")
	case "/wake":
		s.cluster.Advance(time.Hour)
	case "/evict":
		s.send(evictFrame(s.attempt))
	case "/fail":
		s.tasks.Failed(s.t, s.attempt, "crashed")
	case "/next":
		s.attempt, s.index = s.tasks.Next(s.t), 0
	case "/replay":
		_, err = s.client.Admin.ReplayTasks(s.t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: []string{task}})
	case "/from-step":
		_, err = s.client.Admin.BranchDurableTask(s.t.Context(), &compatv1.BranchDurableTaskRequest{TaskExternalId: task, NodeId: 1})
	case "/upgrade":
		s.cluster.Propose(s.t, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{
			RaiseLevel: &limpetv1.RaiseLevel{Level: int32(feature.ContinuedStreams.Level())},
		}})
	default:
		s.t.Fatalf("unknown action %s", action)
	}
	return err
}

// streamedText returns the chunks that a subscriber has received, separated by spaces.
func streamedText(t *testing.T, events *transporttest.Inbox[*compat.WorkflowEvent]) string {
	t.Helper()
	var words []string
	for _, e := range events.Arrived(t) {
		if e.GetEventType() == compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM {
			words = append(words, e.GetEventPayload())
		}
	}
	return strings.Join(words, " ")
}

func TestLaterAttemptsContinueStreamedText(t *testing.T) {
	const away, retry = " /sleep /evict /wake /next ", " /fail /next "
	for _, c := range []struct{ name, script, want string }{
		{"evictions", "Q1" + away + "Q1 /sleep Q2" + away + "Q1 /sleep Q2 /sleep END", "Q1 Q2 END"},
		{"a retry after the last step", "Q1 /sleep /wake a b" + retry + "Q1 /sleep a b c", "Q1 a b c"},
		{"the same text on purpose", "tick tick" + away + "tick tick /sleep tick", "tick tick tick"},
		{"a branch that streams during the wait", "Q1 /sleep a /evict /wake /next Q1 /sleep a b", "Q1 a b"},
		{"an attempt that ends earlier", "a b c" + retry + "a" + retry + "a b c d", "a b c d"},
		{"chunks without an index", "=a =a" + away + "=a =a /sleep =a =b" + retry + "=a =a =a =b =c", "a a a b c"},
		{"chunks out of order", "a b" + away + "2=c 1=b 0=a", "a b c"},
		{"a chunk after its eviction", "a /sleep /evict b /wake /next a b /sleep c", "a b c"},
		{"only a chunk after its eviction", "/sleep /evict a /wake /next a /sleep b", "a b"},
		{"different text after a late first chunk", "/sleep /evict a /wake /next b /sleep c", "a b c"},
		{"different text", "I would pay" + retry + "I would not pay", "I would pay I would not pay"},
		{"different text after a wait", "Q1 /sleep /wake I do" + retry + "Q1 /sleep I don't", "Q1 I do I don't"},
		{"different text only once", "Q1 /sleep /wake a" + retry + "Q1 /sleep b" + retry + "Q1 /sleep b c", "Q1 a b c"},
		{"different text twice", "I a /sleep /wake x" + retry + "I b" + retry + "I c", "I a x I b I c"},
		{"a step that ends within the text", "/sleep I /wake do" + retry + "/sleep I don't", "I do I don't"},
		{"a chunk that overtakes different text", "a" + retry + "1=c 0=b", "a b c"},
		{"different chunks out of order", "Q1 /sleep /wake a" + retry + "1=b 0=Q2", "Q1 a Q2 b"},
		{"a replay", "Q1" + away + "Q1 /sleep END /replay /next Q1 /sleep END" + retry + "Q1 /sleep END", "Q1 END Q1 END"},
		{"a new branch of an evicted task", "Q1 /sleep /evict /from-step /next Q1" + away + "Q1 /sleep END", "Q1 Q1 END"},
		{"an upgrade", "Q1 /sleep /evict /upgrade /wake /next Q1 /sleep END", "Q1 END"},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, 3*time.Second, func(t *testing.T) { // an evicted task returns to its worker after a second
				level := feature.ContinuedStreams.Level()
				if strings.Contains(c.script, "/upgrade") {
					level--
				}
				s := newStreamingTask(t, int32(level))
				run := s.attempt.GetWorkflowRunId()
				early := followRun(t, s.client, run)
				s.play(c.script)
				if got := streamedText(t, early); got != c.want {
					t.Errorf("a subscriber from the start gets %q, want %q", got, c.want)
				}
				if got := streamedText(t, followRun(t, s.chunks, run)); got != c.want {
					t.Errorf("a late subscriber at another node gets %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestRepeatedTextNeedsNoRoom(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newStreamingTask(t, 0)
		third := strings.Repeat("x", state.MaxLineBytes/3)
		s.play(third + " " + third + " a /fail /next " + third + " " + third + " a b /fail /next " + third + " " + third)
		before := s.cluster.View().OutputBytes()
		if err := s.put(new(s.index), "different"); err == nil || s.cluster.View().OutputBytes() != before {
			t.Errorf("a new stream without room returns %v, want an error and no change", err)
		}
	})
}
