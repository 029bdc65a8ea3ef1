package admin_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestParkingChangesNoAnswer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.store(c.ctx, "chat/failing", 2, 10)
		c.store(c.ctx, "gone/failing", 2)
		for range 3 {
			c.cluster.Advance(time.Hour)
		}
		var some []string
		for i := range 30 {
			c.store(c.ctx, fmt.Sprint("chat/", i), 2+i%7, 10+i*7%30)
			if i%2 == 0 {
				some = append(some, fmt.Sprint("chat/", i))
			}
		}
		c.store(c.ctx, "chat/large", 0, 900_000)
		member := limpetv1.NewMemberClient(c.client.Conn)
		answers := func() (all []proto.Message) {
			add := func(m proto.Message, err error) {
				must(t)(m, err)
				all = append(all, m)
			}
			status := c.check()
			add(&limpetv1.GetClusterStatusResponse{Problems: status.GetProblems(), FullestKeys: status.GetFullestKeys(), StoredKeys: status.GetStoredKeys()}, nil)
			add(c.get(), nil)
			add(c.admin.ListClasses(c.ctx, &limpetv1.ListClassesRequest{}))
			add(c.admin.DescribeKey(c.ctx, &limpetv1.DescribeKeyRequest{Name: "Chat/large"}))
			explained, err := c.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: "gone/failing"})
			add(&limpetv1.Explanation{Facts: explained.GetFacts(), ClassName: explained.GetClassName()}, err)
			add(member.GetState(t.Context(), &limpetv1.GetStateRequest{Space: "Chat", Key: "2"}))
			add(member.ListStates(t.Context(), &limpetv1.ListStatesRequest{Space: "chat", Prefix: "1", After: "11", Limit: 5, WithValues: true}))
			failing, err := member.ListStates(t.Context(), &limpetv1.ListStatesRequest{Space: "chat", OnlyFailing: true})
			if len(failing.GetKeys()) != 1 || len(status.GetProblems()) != 4 {
				t.Errorf("got %v, %v and the problems %v; want one failing key and four problems", failing, err, status.GetProblems())
			}
			return all
		}
		want := answers()
		for _, names := range [][]string{append(some, "gone/failing"), nil} {
			c.cluster.Park(t, names...)
			for i, got := range answers() {
				if !proto.Equal(got, want[i]) {
					t.Errorf("with %d parked keys: got %.2000v, want %.2000v", c.cluster.View().StoredTotal().ParkedKeys, got, want[i])
				}
			}
		}
	})
}

func TestBacklogOfParkedTimersIsAProblem(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.client.Listen(t, c.registerStoringWorker())
		c.store(c.ctx, "chat/ann", 1)
		c.cluster.Park(t)
		c.cluster.Advance(time.Hour + 29*time.Second)
		wantMessages(t, "after 29 s", c.check().GetProblems())
		c.cluster.Advance(2 * time.Second)
		wantMessages(t, "after 31 s", c.check().GetProblems(), &limpetv1.WorkflowProblem{Tenant: "default", Workflow: "chat", Code: limpetv1.ProblemTimersLate, WaitMs: 31_000})
		c.cluster.Advance(30 * time.Second)
		if got, err := c.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: "chat/ann"}); !strings.Contains(fmt.Sprint(got.GetFacts()), "it is late") {
			t.Errorf("got %v, %v; want a late timer", got, err)
		}
	})
}

func TestBacklogOfResidentTimersIsAProblem(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.client.Listen(t, c.registerStoringWorker())
		for i := range 17 { // the last key finds 256 running timers
			c.store(c.ctx, fmt.Sprint("chat/", i), limpetv1.MaxKeyTimers)
		}
		c.cluster.Advance(time.Hour)
		for _, want := range []bool{false, true} {
			c.cluster.Advance(16 * time.Second)
			if got := c.check().GetProblems(); strings.Contains(fmt.Sprint(got), limpetv1.ProblemTimersLate) != want {
				t.Errorf("got %v; want late timers: %t", got, want)
			}
		}
	})
}

// damagedDisk is a node whose rows can't be read.
type damagedDisk struct{ *transporttest.Node }

type damagedRows struct{ clusterapi.ValueReader }

func (d damagedDisk) ReadValues(ctx context.Context) (clusterapi.ValueReader, error) {
	r, err := d.Node.ReadValues(ctx)
	return damagedRows{r}, err
}

func (damagedRows) FirstRow(_, _ string) (string, []byte, error) { return "", nil, io.ErrUnexpectedEOF }

func TestCheckAnswersAlthoughParkedKeysAreDamaged(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.store(c.ctx, "chat/parked", 1, 10)
		c.cluster.Park(t)
		n := c.cluster.Nodes[0]
		c.admin = admin.New(admin.Config{Backend: damagedDisk{n}, Hub: n.Hub, Now: c.cluster.Wall})
		if got := c.check().GetProblems(); len(got) != 1 || got[0].GetCode() != "CLASS_WITHOUT_WORKER" {
			t.Errorf("got the problems %v, want the class without a worker", got)
		}
	})
}
