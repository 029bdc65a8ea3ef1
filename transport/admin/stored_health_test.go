package admin_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// store imports a key with timers, and with the fields f0, f1 and so on. Each size includes the name of its field.
func (c *servedClass) store(ctx context.Context, name string, timers int, sizes ...int) {
	c.t.Helper()
	commit := &limpetv1.Commit{}
	for i, size := range sizes {
		value := `"` + strings.Repeat("x", max(0, size-len(`f0""`))) + `"`
		commit.Changes = append(commit.Changes, &limpetv1.FieldChange{Name: fmt.Sprint("f", i), Operation: limpetv1.FieldChange_SET, Value: value})
	}
	for i := range timers {
		commit.Timers = append(commit.Timers, &limpetv1.TimerSetting{Name: fmt.Sprint("t", i), Method: "say", AfterMs: 3_600_000})
	}
	space, key, _ := strings.Cut(name, "/")
	must(c.t)(c.admin.ImportStoredKeys(ctx, &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{Space: space, Key: key, Commit: commit}}}))
}

func (c *servedClass) registerStoringWorker() state.WorkerID {
	c.t.Helper()
	putChat(c.t, c.client.Conn, &limpetv1.ClassOptions{Stored: true})
	return c.client.Register(c.t, &compat.WorkerRegisterRequest{
		WorkerName: "storing", Actions: []string{"chat.say:say", "chat.say:say:stored", "chat-free:free"}, SlotConfig: map[string]int32{"default": 1},
		Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("free=chat-free state=memory idle=24h")}},
	})
}

func (c *servedClass) check() *limpetv1.GetClusterStatusResponse {
	c.t.Helper()
	res, err := c.admin.GetClusterStatus(c.ctx, &limpetv1.GetClusterStatusRequest{WithProblems: true})
	must(c.t)(res, err)
	return res
}

func (c *servedClass) describeAs(role auth.Role, name string) *limpetv1.DescribeKeyResponse {
	c.t.Helper()
	res, err := c.admin.DescribeKey(auth.WithClaims(c.ctx, &auth.Claims{Tenant: c.cluster.Tenant, Role: role}), &limpetv1.DescribeKeyRequest{Name: name})
	must(c.t)(res, err)
	return res
}

func TestStoredKeysWhoseClassNoWorkerHasAreProblems(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		tenant, _ := c.cluster.View().Tenant(c.cluster.Tenant)
		problem := func(class string, keys, timers int64) *limpetv1.WorkflowProblem {
			return &limpetv1.WorkflowProblem{Tenant: tenant.Name, Workflow: class, Code: "CLASS_WITHOUT_WORKER", StoredKeys: keys, Timers: timers}
		}
		c.store(c.ctx, "chat/ann", 1, 10)
		c.store(c.ctx, "chat/bob", 2)
		c.store(c.ctx, "chat0/ann", 0, 10)
		c.addWorker("not-storing", 0, 1, &limpetv1.WorkerClass{})
		wantMessages(t, "while the class isn't stored", c.check().GetProblems(), problem("chat", 2, 3), problem("chat0", 1, 0))
		worker := c.registerStoringWorker()
		c.client.Listen(t, worker)
		wantMessages(t, "with a worker", c.check().GetProblems(), problem("chat0", 1, 0))
		must(t)(c.admin.DeleteStoredKeys(c.ctx, &limpetv1.DeleteStoredKeysRequest{Space: "chat0", Keys: []string{"ann"}}))
		c.cluster.LoseLease(t, worker, "killed")
		wantMessages(t, "after the deletion and the loss", c.check().GetProblems(), problem("chat", 2, 3))
	})
}

func TestKeysThatAreNearlyFullAreNamed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		for i := range 12 {
			c.store(c.ctx, fmt.Sprint("chat/", i), 1)
		}
		c.store(c.ctx, "chat/below", 0, 838_860)
		c.store(c.ctx, "chat/large", 0, 61, 838_000, 800)
		c.store(c.ctx, "chat/timed", 13)
		c.store(c.ctx, "chat/wide", 0, make([]int, 900)...)
		c.store(auth.WithClaims(c.ctx, &auth.Claims{Tenant: c.cluster.AddTenant(t, "shop"), Role: auth.RoleAdmin}), "cart/secret", 0, 1_000_000)
		large := &limpetv1.KeyLimitUse{Space: "chat", Key: "large", Limit: "bytes", Used: 838_861, Max: 1 << 20, LargestField: "f1"}
		fullest := c.check().GetFullestKeys()
		if len(fullest) != 10 {
			t.Fatalf("got %v, want 10 keys", fullest)
		}
		wantMessages(t, "the fullest keys", fullest[:4],
			&limpetv1.KeyLimitUse{Tenant: "shop", Space: "cart", Limit: "bytes", Used: 1_000_000, Max: 1 << 20},
			&limpetv1.KeyLimitUse{Space: "chat", Key: "wide", Limit: "fields", Used: 900, Max: 1000},
			&limpetv1.KeyLimitUse{Space: "chat", Key: "timed", Limit: "timers", Used: 13, Max: 16}, large)
		wantMessages(t, "below 80%", c.describeAs(auth.RoleAdmin, "chat/below").GetNearLimits())
		wantMessages(t, "at 80%", c.describeAs(auth.RoleAdmin, "chat/large").GetNearLimits(), large)
		large.LargestField = ""
		wantMessages(t, "for the role read", c.describeAs(auth.RoleRead, "chat/large").GetNearLimits(), large)
	})
}

func TestAKeyShowsItsLatestEventsOnlyToReadersOfItsState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.client.Listen(t, c.registerStoringWorker())
		c.say("ann")
		task, events := w.Next(t), append(strings.Fields("1 2 3 4 5 6 7 8 9 10 11"), `"`+strings.Repeat("é", 600)+`"`)
		must(t)(limpetv1.NewMemberClient(c.client.Conn).CommitCall(t.Context(), &limpetv1.CommitCallRequest{
			TaskRunId: task.GetTaskRunExternalId(), Proof: task.GetJobRunId(), Output: "{}", Commit: &limpetv1.Commit{Events: events},
		}))
		got := c.describeAs(auth.RoleAdmin, "chat/ann").GetLatestEvents()
		if len(got) != 10 || got[9].GetValue() != "3" {
			t.Fatalf("got %v, want the events 12 to 3", got)
		}
		wantMessage(t, "the long event", got[0], &limpetv1.KeyEventInfo{Index: 12, AtMs: c.cluster.Wall().UnixMilli(), Value: events[11][:999], Bytes: 1202})
		wantMessages(t, "for the role read", c.describeAs(auth.RoleRead, "chat/ann").GetLatestEvents())
	})
}

func TestKeysOfALostWorkerAreNotInMemory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 5, 1, &limpetv1.WorkerClass{})
		c.say("ann")
		c.end(w, "0,1,0", "")
		c.cluster.LoseLease(t, c.cluster.View().WorkersOf(c.cluster.Tenant)[0].ID, "killed")
		wantMessage(t, "the room", c.get().GetInfo().GetRoom(), &limpetv1.KeyRoom{Space: "chat", Away: 1})
	})
}
