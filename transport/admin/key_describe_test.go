package admin_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func (b *testCluster) describe(ctx context.Context, t *testing.T, name string) *limpetv1.DescribeKeyResponse {
	t.Helper()
	res, err := b.admin.DescribeKey(ctx, &limpetv1.DescribeKeyRequest{Name: name})
	must(t)(res, err)
	return res
}

// leavingKey is a cluster in which the worker "a" holds the key chat/1.
type leavingKey struct {
	*keyCluster
	id     state.WorkerID
	worker *transporttest.Stream
}

// free completes the free run that the worker gets next.
func (k leavingKey) free() { k.worker.Completed(k.t, k.worker.Next(k.t), "{}") }

func (k leavingKey) release() { k.call("ReleaseStickyKey", "name=chat/1") }

func (k leavingKey) pause() { k.call("SetMode", "worker=a&mode=WORKER_MODE_PAUSED") }

// lose ends the worker's lease, and waits until the worker has lost its keys.
func (k leavingKey) lose() {
	k.cluster.LoseLease(k.t, k.id, "killed")
	k.cluster.Advance(2 * time.Second)
}

// evictFor closes chat/1 for the sake of a new run of a key. The worker can't execute this run.
func (k leavingKey) evictFor(key string) {
	k.putStickyWorkflows(k.t, k.cluster.Tenant)
	run := k.call("TriggerRun", `workflow=hard&metadata={"limpet.key":"`+key+`"}`).Text("id")
	v := k.cluster.View()
	k.propose(k.t, fsm.NewEviction(v.TasksOf(v.MustRun(state.RunID(run)))[0], state.NewKeyID(k.cluster.Tenant, "chat", "1")))
}

func TestDescribeKeySaysWhyAKeyHasLeft(t *testing.T) {
	const frees, idles = "free=forget", "free=forget idle=1s"
	for name, c := range map[string]struct {
		options           string
		leave             func(k leavingKey)
		reason, errorPart string
		hasFreeRun, waits bool
	}{
		"idle": {options: idles, reason: "idle", hasFreeRun: true, leave: func(k leavingKey) { k.cluster.Advance(2 * time.Second); k.free() }},
		"aged": {options: frees + " age=1s", reason: "aged", hasFreeRun: true, leave: func(k leavingKey) { k.cluster.Advance(2 * time.Second); k.free() }},
		"drained": {options: frees, reason: "drained", hasFreeRun: true, leave: func(k leavingKey) {
			k.call("SetMode", "worker=a&mode=WORKER_MODE_DRAINING")
			k.call("SetMode", "worker=a&mode=WORKER_MODE_ACTIVE") // the scheduler of the test cluster ignores draining workers
			k.free()
		}},
		"evicted": {options: frees, reason: "evicted", hasFreeRun: true, leave: func(k leavingKey) { k.evictFor("chat/2"); k.free() }},
		"moved":   {options: frees, reason: "moved", hasFreeRun: true, waits: true, leave: func(k leavingKey) { k.evictFor("chat/1"); k.free() }},
		"second departure": {options: idles, reason: "released", hasFreeRun: true, leave: func(k leavingKey) {
			k.cluster.Advance(2 * time.Second)
			k.free()
			k.warmUp(k.worker, "chat/1")
			k.release()
			k.free()
		}},
		"failed free run": {options: frees, reason: "released", errorPart: "disk full", hasFreeRun: true, leave: func(k leavingKey) {
			k.release()
			k.worker.Failed(k.t, k.worker.Next(k.t), "disk full\nsecond line")
		}},
		"free run cancelled before its start": {options: frees, reason: "released", errorPart: "cancel", hasFreeRun: true, leave: func(k leavingKey) {
			k.pause()
			k.release()
			k.call("CancelRun", "discard_state=true&id="+k.key("chat/1").GetKey().GetFreeRun())
		}},
		"lost during the free run": {options: frees, reason: "released", errorPart: "lost", hasFreeRun: true, leave: func(k leavingKey) { k.release(); k.lose() }},
		"waiting again": {options: frees, reason: "released", hasFreeRun: true, waits: true, leave: func(k leavingKey) {
			k.release()
			k.free()
			k.pause()
			k.say("chat/1")
		}},
		"later run without a worker": {options: frees, reason: "released", hasFreeRun: true, leave: func(k leavingKey) {
			k.release()
			k.free()
			k.pause()
			k.call("CancelRun", "id="+k.say("chat/1"))
		}},
		"lost": {options: idles, reason: "lost", leave: leavingKey.lose},
		"lost after an earlier free run": {options: idles, reason: "lost", leave: func(k leavingKey) {
			k.release()
			k.free()
			k.say("chat/1")
			k.worker.Failed(k.t, k.worker.Next(k.t), "no")
			k.lose()
		}},
		"lost in the first run of a stay": {options: idles, reason: "lost", waits: true, leave: func(k leavingKey) {
			k.release()
			k.free()
			k.say("chat/1")
			k.worker.Started(k.t, k.worker.Next(k.t))
			k.lose()
		}},
		"lost after a withdrawn free run": {options: idles, reason: "lost", leave: func(k leavingKey) {
			k.pause()
			k.cluster.Advance(2 * time.Second)
			k.call("CancelRun", "id="+k.say("chat/1"))
			k.lose()
		}},
		"no free workflow, and lost later": {options: "idle=1s", leave: func(k leavingKey) { k.cluster.Advance(2 * time.Second); k.lose() }},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				k := leavingKey{keyCluster: newKeyCluster(t)}
				k.id, k.worker = k.addWorker("a", c.options)
				k.warmUp(k.worker, "chat/1")
				if got := k.describe(k.ctx, t, "chat/1"); got.GetLeft() != nil || got.GetInUse().GetKey().GetWorkerName() != "a" {
					t.Fatalf("got %v, want the key on its worker", got)
				}
				c.leave(k)
				got := k.describe(k.ctx, t, "chat/1")
				left := got.GetLeft()
				if left.GetReason() != c.reason || left.GetText() == "" || left.GetWorker() != string(k.id) || left.GetWorkerName() != "a" ||
					(left.GetFreeRun() != "") != c.hasFreeRun || (left.GetAtMs() != 0) != c.hasFreeRun || (got.GetInUse() != nil) != c.waits ||
					(left.GetError() == "") != (c.errorPart == "") || !strings.Contains(left.GetError(), c.errorPart) || strings.Contains(left.GetError(), "\n") {
					t.Fatalf("got %v, want %+v", got, c)
				}
				k.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{RetentionAge: 1}}}})
				k.cluster.Advance(20 * time.Second)
				if _, isInMemory := k.cluster.View().Run(state.RunID(left.GetFreeRun())); isInMemory {
					t.Fatal("the free run is still in memory")
				}
				wantMessage(t, "the answer from the history", k.describe(k.ctx, t, "chat/1").GetLeft(), left)
				other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: k.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
				wantMessage(t, "the answer for another tenant", k.describe(other, t, "chat/1"), &limpetv1.DescribeKeyResponse{})
				wantMessage(t, "the answer for another case", k.describe(k.ctx, t, "Chat/1"), &limpetv1.DescribeKeyResponse{})
			})
		})
	}
}

func TestDescribeKeyTellsAReleaseFromAChangeOfStoredData(t *testing.T) {
	store := func(k leavingKey) {
		commit := &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: "1"}}}
		keys := []*limpetv1.ImportedKey{{Space: "chat", Key: "1", Commit: commit}}
		must(k.t)(k.admin.ImportStoredKeys(k.ctx, &limpetv1.ImportStoredKeysRequest{Keys: keys, Replace: true}))
	}
	for want, leave := range map[string]func(leavingKey){
		"still there": leavingKey.release,
		"replaced":    store,
		"deleted": func(k leavingKey) {
			must(k.t)(k.admin.DeleteStoredKeys(k.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat", Keys: []string{"1"}}))
		},
	} {
		t.Run(want, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				k := leavingKey{keyCluster: newKeyCluster(t)}
				k.id, k.worker = k.addWorker("a", "free=forget")
				putChat(t, k.client.Conn, &limpetv1.ClassOptions{Stored: true})
				store(k)
				k.warmUp(k.worker, "chat/1")
				k.cluster.Advance(time.Second)
				leave(k)
				k.free()
				if got := k.describe(k.ctx, t, "chat/1").GetLeft(); !strings.HasSuffix(got.GetText(), want) {
					t.Errorf("got %v, want a text that ends with %q", got, want)
				}
			})
		})
	}
}

func TestDescribeKeyShowsStoredDataOnlyToItsReaders(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		putChat(t, b.client.Conn, &limpetv1.ClassOptions{Stored: true})
		commit := &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: "1"}}}
		must(t)(b.admin.ImportStoredKeys(b.ctx, &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{Space: "chat", Key: "A", Commit: commit}}}))
		for role, mayRead := range map[auth.Role]bool{auth.RoleRead: false, auth.RoleClient: true, auth.RoleOperate: true} {
			ctx := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: role})
			for name, exact := range map[string]string{"chat/A": "", "Chat/A": "chat/A"} {
				got := b.describe(ctx, t, name)
				if (len(got.GetStored().GetFields()) == 1) != mayRead || got.GetHidesStored() == mayRead || got.GetExactName() != exact ||
					!got.GetIsStoredClass() || !slices.Equal(got.GetMethods(), []string{"say"}) || got.GetLeft() != nil {
					t.Errorf("%s for the role %s: got %v", name, role, got)
				}
			}
			wantMessage(t, "an unknown key", b.describe(ctx, t, "chat/a"), &limpetv1.DescribeKeyResponse{Methods: []string{"say"}, IsStoredClass: true})
		}
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		wantMessage(t, "the answer for another tenant", b.describe(other, t, "Chat/A"), &limpetv1.DescribeKeyResponse{})
	})
}
