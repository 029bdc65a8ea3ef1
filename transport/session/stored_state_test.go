package session_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// maxReadWait is how long a session holds an attempt back for one read.
const maxReadWait = 100 * time.Millisecond

// slowDisk is a node whose reads of stored values wait until resume is closed. Each read returns the values from its beginning.
type slowDisk struct {
	*transporttest.Node

	resume chan struct{}
	reads  atomic.Int64
}

type earlierValues struct {
	clusterapi.ValueReader

	keys map[state.KeyID]*state.StoredKey
}

func (r earlierValues) Load(k *state.StoredKey) (*state.StoredKey, error) {
	if r.keys[k.ID] == nil {
		return nil, state.ErrWrongValues
	}
	return r.keys[k.ID], nil
}

// ReadValues implements [clusterapi.Backend].
func (d *slowDisk) ReadValues(ctx context.Context) (clusterapi.ValueReader, error) {
	d.reads.Add(1)
	r, err := d.Node.ReadValues(ctx)
	keys := map[state.KeyID]*state.StoredKey{}
	for k := range r.View().ResidentKeys("", "") {
		keys[k.ID], _ = r.Load(k)
	}
	<-d.resume
	return earlierValues{r, keys}, err
}

// storedNode has a worker for the stored method chat.say and the shared method chat.peek.
type storedNode struct {
	*testNode

	disk   *slowDisk
	worker state.WorkerID
}

func newStoredNode(t *testing.T, maxMessage int) *storedNode {
	t.Helper()
	disk := &slowDisk{resume: make(chan struct{})}
	b := &storedNode{testNode: newTestNode(t, session.Config{Backend: disk, MaxMessage: maxMessage}), disk: disk}
	disk.Node = b.node
	actions := []string{"w:w"}
	for _, method := range []string{"say", "peek"} {
		action := "chat." + method + ":call"
		actions = append(actions, action, action+limpetv1.StoredActionSuffix)
		d := &limpetv1.WorkflowDefinition{
			Name: "chat." + method, Tasks: []*limpetv1.TaskDefinition{{Name: method, Action: action + limpetv1.StoredActionSuffix}},
			ClassOptions: &limpetv1.ClassOptions{Stored: true, Shared: method == "peek"},
			StickyKey:    &limpetv1.StickyKeyDeclaration{Space: "chat", Expression: state.MethodKeyExpression},
			Concurrency: []*limpetv1.Concurrency{{
				Name: limpetv1.StickyKeyPrefix + "chat", TenantScoped: true, Expression: "string(input.key)", MaxRuns: 1, Strategy: int32(definition.GroupRoundRobin),
			}},
		}
		if method == "peek" {
			d.Concurrency = nil
		}
		b.putWorkflow(d)
	}
	slices.Sort(actions)
	b.worker = state.WorkerID(b.propose(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: b.tenant(), WorkerId: uuid.NewString(), Name: "worker", Actions: actions,
		Slots:   []*limpetv1.SlotRequest{{Type: "default", Units: 10}, {Type: limpetv1.SharedSlotType, Units: 10}},
		Classes: []*limpetv1.WorkerClass{{Space: "chat", SharedMethods: []string{"peek"}}},
	}}}).IDs[0])
	return b
}

func (b *storedNode) listenForState() *stream {
	return b.openStream(session.Stream{Worker: b.worker, FiltersRepeats: true, EncodeState: class.EncodeState})
}

// store makes value the field n of a key, which then is in memory, but on no worker.
func (b *storedNode) store(key, version, value string) {
	b.t.Helper()
	commit := &limpetv1.Commit{Version: version, Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: value}}}
	read := func() *limpetv1.HeadsRead {
		values, _ := b.node.ReadValues(b.t.Context())
		v, id := values.View(), state.NewKeyID(b.cluster.Tenant, "chat", key)
		read := &limpetv1.HeadsRead{Era: v.Era(), Seq: uint64(v.Seq())}
		if head, _ := (state.KeyReader{View: v, Rows: values}).EncodedHead(id); head != nil {
			read.Heads = []*limpetv1.ParkedHead{{Id: string(id), Head: head}}
		}
		return read
	}
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
		TenantId: b.tenant(), Replace: true, Read: read(), Keys: []*limpetv1.ImportedKey{{Space: "chat", Key: key, Commit: commit}},
	}}})
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_LoadKeys{LoadKeys: &limpetv1.LoadKeys{
		Ids: []string{string(state.NewKeyID(b.cluster.Tenant, "chat", key))}, Read: read(),
	}}})
}

func (b *storedNode) call(name, method, key string) {
	b.t.Helper()
	b.startRunWith(name, &limpetv1.RunSpec{Workflow: "chat." + method, Input: []byte(`{"key":"` + key + `"}`)})
}

// wantStates checks the received starts in any order. Each is written as the name of its run, and "version=value" if it has a state.
func (s *stream) wantStates(want ...string) {
	s.node.t.Helper()
	var got []string
	for a := s.next(); a != nil; a = s.next() {
		var sent limpetv1.LoadStateResponse
		if err := proto.Unmarshal(a.GetStoredState(), &sent); err != nil {
			s.node.t.Fatal(err)
		}
		text := ""
		for name, id := range s.node.runs {
			if id == a.GetWorkflowRunId() {
				text = name
			}
		}
		if fields := sent.GetFields(); len(fields) > 0 {
			text += fmt.Sprintf(" %s=%.10s", sent.GetVersion(), fields[0].GetValue())
			if m := a.GetAdditionalMetadata(); !strings.Contains(m, `"`+sent.GetVersion()+`"`) || !strings.Contains(m, `"`+sent.GetCursor()+`"`) {
				s.node.t.Errorf("the state %v doesn't belong to the metadata %s", &sent, m)
			}
		}
		if visible := a.GetAdditionalMetadata() + a.GetActionPayload(); strings.Contains(visible, "secret") {
			s.node.t.Errorf("the task can show the state: %s", visible)
		}
		got = append(got, text)
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		s.node.t.Errorf("the worker got %q, want %q", got, want)
	}
}

func TestOnlyTheFirstCallOnAWorkerHasTheState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStoredNode(t, 0)
		close(b.disk.resume)
		s := b.listenForState()
		b.store("a", "v1", `"secret"`)
		b.call("first", "say", "a")
		s.wantStates(`first v1="secret"`)
		b.call("beside", "peek", "a")
		b.call("second", "say", "a")
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
			TenantId: b.tenant(), TaskRunId: string(b.firstTask("first").ID), Output: []byte("{}"), Commit: &limpetv1.Commit{BaseVersion: "v1"},
		}}})
		b.call("new", "say", "b")
		s.wantStates("beside", "new", "second")
		if reads := b.disk.reads.Load(); reads != 1 {
			t.Errorf("got %d reads of the disk, want 1", reads)
		}
	})
}

func TestAssignmentLacksAStateThatCannotBeSent(t *testing.T) {
	text := func(bytes int) string { return `"` + strings.Repeat("x", bytes-len(`n""`)) + `"` }
	for name, c := range map[string]struct {
		value            string
		maxMessage       int
		isOld, isDamaged bool
		want             string
	}{
		"the largest state":  {value: text(16 << 10), want: `r v1="xxxxxxxxx`},
		"one byte more":      {value: text(16<<10 + 1), want: "r"},
		"beyond max-message": {value: text(4000), maxMessage: 4000, want: "r"},
		"an older library":   {value: "1", isOld: true, want: "r"},
		"damaged values":     {value: "1", isDamaged: true, want: "r"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newStoredNode(t, c.maxMessage)
				close(b.disk.resume)
				if b.store("a", "v1", c.value); c.isDamaged {
					b.cluster.LoseValues()
				}
				s := b.listenForState()
				if c.isOld {
					s = b.listen(b.worker)
				}
				b.call("r", "say", "a")
				s.wantStates(c.want)
			})
		})
	}
}

func TestOnlyTheCallsOfItsKeyWaitForARead(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStoredNode(t, 0)
		s := b.listenForState()
		for _, key := range []string{"kept", "replaced", "cancelled", "later"} {
			b.store(key, "v1", "1")
		}
		b.call("replaced", "say", "replaced")
		b.store("replaced", "v2", "2")
		b.call("kept", "say", "kept")
		b.call("beside", "peek", "kept")
		b.call("cancelled", "say", "cancelled")
		b.cancelRun("cancelled")
		b.startRun("other", "w")
		s.wantStates("other")
		close(b.disk.resume)
		s.wantStates("beside", "kept v1=1", "replaced")
	})
}

func TestCallsLeaveWithoutTheirStateIfTheDiskHangs(t *testing.T) {
	testkit.Within(t, maxReadWait, func(t *testing.T) {
		b := newStoredNode(t, 0)
		s := b.listenForState()
		for _, key := range []string{"a", "b", "c"} {
			b.store(key, "v1", "1")
		}
		b.call("a", "say", "a")
		time.Sleep(maxReadWait - time.Nanosecond)
		s.wantStates()
		time.Sleep(time.Nanosecond)
		s.wantStates("a")
		b.call("b", "say", "b")
		s.wantStates("b")
		close(b.disk.resume)
		synctest.Wait()
		b.call("c", "say", "c")
		s.wantStates("c v1=1")
		if reads := b.disk.reads.Load(); reads != 2 {
			t.Errorf("got %d reads of the disk, want 2", reads)
		}
	})
}
