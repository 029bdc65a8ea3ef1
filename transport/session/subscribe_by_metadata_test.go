package session_test

import (
	"testing"
	"testing/synctest"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// In an earlier build, each change of a run woke all watchers that followed runs by metadata. 10,000 idle streams of
// one tenant slowed down the calls of all other clients.
func TestChangeNotifiesOnlyItsFollowers(t *testing.T) {
	const idle = 1000
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		other := b.cluster.AddTenant(t, "other")
		var all []*session.Watcher
		follow := func(tenant state.TenantID, key, value string) *session.Watcher {
			w := b.hub.Follow(tenant, runfilter.Pair{Key: key, Value: value})
			all = append(all, w)
			return w
		}
		touched := func() (n int) {
			synctest.Wait()
			for _, w := range all {
				n += len(w.C())
			}
			return n
		}
		for range idle {
			follow(other, "team", "red")
			follow(b.cluster.Tenant, "team", "green")
			follow(b.cluster.Tenant, "red", "team")
		}
		b.startRunWith("nobody's", &limpetv1.RunSpec{Workflow: "w", Input: []byte("{}"), Metadata: []byte(`{"team":"blue"}`)})
		if n := touched(); n != 0 {
			t.Errorf("a change of a run without followers woke %d watchers", n)
		}
		red, seven := follow(b.cluster.Tenant, "team", "red"), follow(b.cluster.Tenant, "floor", "7")
		b.startRunWith("red", &limpetv1.RunSpec{Workflow: "w", Input: []byte("{}"), Metadata: []byte(`{"team":"red","floor":7}`)})
		if n := touched(); n != 2 || changedRuns(red) != b.runs["red"] || changedRuns(seven) != b.runs["red"] {
			t.Errorf("a change of a run with two followers woke %d watchers", n)
		}
		// A new follower is also notified of changes in older runs.
		blue := follow(b.cluster.Tenant, "team", "blue")
		seven.Close()
		b.cancelRun("nobody's")
		b.cancelRun("red")
		if n := touched(); n != 2 || changedRuns(blue) != b.runs["nobody's"] || changedRuns(red) != b.runs["red"] {
			t.Errorf("changes of two runs with one follower each woke %d watchers", n)
		}
		// The hub doesn't know which runs a snapshot has changed, so followers must be told that they missed changes.
		b.hub.Wake([]fsm.Effect{{Kind: fsm.Reset}})
		if n := touched(); n != len(all)-1 || changedRuns(red) != "behind" {
			t.Errorf("a snapshot woke %d watchers, want all %d", n, len(all)-1)
		}
		for _, w := range all {
			w.Close()
		}
	})
}

// BenchmarkNotifyWithIdleFollowers measures how long it takes to notify a follower of a change, with 10 and with
// 10,000 idle followers of the same tenant. It reports the ratio of the two times.
func BenchmarkNotifyWithIdleFollowers(b *testing.B) {
	few, many := newChangeTimer(b, 10), newChangeTimer(b, 10_000)
	var besideFew, besideMany time.Duration
	for b.Loop() {
		besideFew += few()
		besideMany += many()
	}
	b.ReportMetric(float64(besideMany)/float64(besideFew), "many/few")
}

// newChangeTimer returns a function that changes a run and returns how long it took to notify its follower. The tenant
// has the given number of idle followers.
func newChangeTimer(b *testing.B, idle int) func() time.Duration {
	b.Helper()
	cluster := transporttest.New(b, transporttest.Config{})
	client, hub := cluster.Nodes[0].Client(b), cluster.Nodes[0].Hub
	client.PutWorkflow(b, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
	run := client.Trigger(b, &compatv1.TriggerWorkflowRequest{Name: "w", Input: "{}", AdditionalMetadata: new(`{"team":"red"}`)})
	for range idle {
		w := hub.Follow(cluster.Tenant, runfilter.Pair{Key: "team", Value: "green"})
		b.Cleanup(w.Close)
		go func() {
			for {
				select {
				case <-b.Context().Done():
					return
				case <-w.C():
					w.Changed()
				}
			}
		}()
	}
	red := hub.Follow(cluster.Tenant, runfilter.Pair{Key: "team", Value: "red"})
	b.Cleanup(red.Close)
	return func() time.Duration {
		began := time.Now()
		hub.Wake([]fsm.Effect{{Kind: fsm.RunChanged, ID: string(run)}})
		<-red.C()
		red.Changed()
		return time.Since(began)
	}
}
