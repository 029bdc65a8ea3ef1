package admin_test

import (
	"strconv"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// newServedClasses is like newServedClass, and also registers the class audio.
func newServedClasses(t *testing.T) *servedClass {
	t.Helper()
	c := newServedClass(t)
	method, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
		Name: "audio.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "say", Action: "audio.say:say"}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.audio"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
	must(t)(limpetv1.NewMemberClient(c.client.Conn).PutClassWorkflow(t.Context(), &limpetv1.PutClassWorkflowRequest{Workflow: method, Options: &limpetv1.ClassOptions{}}))
	c.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "audio-free", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "free", Action: "audio-free:free"}}})
	return c
}

// addWorkerOfClasses starts a worker whose classes share 24 units of a resource.
func (c *servedClass) addWorkerOfClasses(name, resource string, classes ...string) *transporttest.Stream {
	c.t.Helper()
	request := &compat.WorkerRegisterRequest{WorkerName: name, SlotConfig: map[string]int32{"default": 10}, Labels: map[string]*compat.WorkerLabels{}}
	options := &limpetv1.WorkerClasses{}
	for _, class := range classes {
		request.Actions = append(request.Actions, class+".say:say", class+"-free:free")
		request.Labels["limpet.key."+class] = &compat.WorkerLabels{StrValue: new("free=" + class + "-free state=memory idle=24h")}
		options.Classes = append(options.Classes, &limpetv1.WorkerClass{Space: class, Resource: &limpetv1.ResourceOptions{Name: resource, Total: 24 * limpetv1.AmountsPerUnit}})
	}
	header, _ := proto.Marshal(options)
	res, err := c.client.Dispatcher.Register(metadata.AppendToOutgoingContext(transporttest.Context(c.t), limpetv1.HeaderClasses, string(header)), request)
	must(c.t)(res, err)
	return c.client.Listen(c.t, state.WorkerID(res.GetWorkerId()))
}

func TestFiguresOfTwoClassesWithOneResource(t *testing.T) {
	shared := func(c *servedClass) *transporttest.Stream {
		return c.addWorkerOfClasses("a", "gpu", "audio", "chat")
	}
	type figures struct {
		resource      *limpetv1.ClassResource
		advice        string
		workersNeeded int
	}
	for name, test := range map[string]struct {
		prepare     func(c *servedClass)
		audio, chat figures
	}{
		"both hold some": {
			func(c *servedClass) { shared(c); c.claimFor("audio", "1", 4); c.claim("1", 14) },
			figures{&limpetv1.ClassResource{Total: 24, Held: 4, HeldByOthers: 14}, "ENOUGH", 1},
			figures{&limpetv1.ClassResource{Total: 24, Held: 14, HeldByOthers: 4}, "ENOUGH", 1},
		},
		"a busy key of the other class holds the room": {
			func(c *servedClass) { shared(c); c.claimFor("audio", "1", 20); c.claim("1", 14) },
			figures{&limpetv1.ClassResource{Total: 24, Held: 20, MissingWorkers: 1}, "ENOUGH", 2},
			figures{&limpetv1.ClassResource{Total: 24, HeldByOthers: 20, Waiting: 14, WaitingKeys: 1, MissingWorkers: 1}, "NO_ROOM", 2},
		},
		"an idle key of the other class is leaving": {
			func(c *servedClass) { c.addIdleKey(shared(c), "1", 20); c.claimFor("audio", "1", 14) },
			figures{&limpetv1.ClassResource{Total: 24, HeldByOthers: 20, Waiting: 14, WaitingKeys: 1}, "ENOUGH", 1},
			figures{&limpetv1.ClassResource{Total: 24, Held: 20}, "ENOUGH", 1},
		},
		"their waiting keys share a further worker": {
			func(c *servedClass) { shared(c); c.claim("busy", 20); c.claim("1", 14); c.claimFor("audio", "1", 10) },
			figures{&limpetv1.ClassResource{Total: 24, HeldByOthers: 20, Waiting: 10, WaitingKeys: 1, MissingWorkers: 1}, "NO_ROOM", 2},
			figures{&limpetv1.ClassResource{Total: 24, Held: 20, Waiting: 14, WaitingKeys: 1, MissingWorkers: 1}, "NO_ROOM", 2},
		},
		"a key of the other class fits no worker": {
			func(c *servedClass) { shared(c); c.claim("1", 20); c.claimFor("audio", "1", 30) },
			figures{&limpetv1.ClassResource{Total: 24, HeldByOthers: 20, TooLargeKeys: 1}, "TOO_LARGE", 1},
			figures{&limpetv1.ClassResource{Total: 24, Held: 20}, "ENOUGH", 1},
		},
		"the other class gets room on a worker of its own": {
			func(c *servedClass) {
				shared(c)
				c.claimFor("audio", "busy", 24)
				c.addIdleKey(c.addWorkerOfClasses("b", "gpu", "chat"), "idle", 20)
				c.claim("1", 14)
			},
			figures{&limpetv1.ClassResource{Total: 24, Held: 24}, "ENOUGH", 1},
			figures{&limpetv1.ClassResource{Total: 48, Held: 20, HeldByOthers: 24, Waiting: 14, WaitingKeys: 1}, "ENOUGH", 2},
		},
		"many keys of a class with other workers wait": {
			func(c *servedClass) {
				c.addWorkerOfClasses("a", "gpu", "audio")
				c.addWorkerOfClasses("b", "gpu", "chat")
				for i := range 1001 {
					c.claimFor("audio", strconv.Itoa(i), 24)
				}
				c.claim("busy", 20)
				c.claim("1", 14)
			},
			figures{&limpetv1.ClassResource{Total: 24, Held: 24, Waiting: 24_000, WaitingKeys: 1000, MissingWorkers: 1000}, "NO_ROOM", 1001},
			figures{&limpetv1.ClassResource{Total: 24, Held: 20, Waiting: 14, WaitingKeys: 1, MissingWorkers: 1}, "NO_ROOM", 2},
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				c := newServedClasses(t)
				test.prepare(c)
				synctest.Wait()
				for class, want := range map[string]figures{"audio": test.audio, "chat": test.chat} {
					got, err := c.admin.GetClass(c.ctx, &limpetv1.GetClassRequest{Name: class})
					must(t)(got, err)
					if got.GetAdvice().GetCode() != want.advice {
						t.Errorf("%s: got the advice %v, want %s", class, got.GetAdvice(), want.advice)
					}
					want.resource.Name, want.resource.LargestTotal = "gpu", 24
					wantMessage(t, class, got.GetInfo().GetRoom().GetResource(), want.resource)
					c.wantClassMetrics(`workers_needed{class="` + class + `"} ` + strconv.Itoa(want.workersNeeded))
				}
			})
		})
	}
}

func TestFiguresWhileADeployRenamesTheResource(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.addWorkerOfClasses("a", "gpu", "chat")
		c.claim("busy", 20)
		c.claim("1", 14)
		c.claim("2", 14)
		c.addWorkerOfClasses("b", "vram", "chat")
		synctest.Wait()
		c.wantClassMetrics(`resource_capacity{class="chat"} 48`, `resource_held{class="chat"} 34`, `resource_waiting{class="chat"} 14`, `workers_needed{class="chat"} 3`)

		must(t)(c.admin.SetMode(c.ctx, &limpetv1.SetModeRequest{Worker: "a", Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED}))
		c.wantClassMetrics(`resource_capacity{class="chat"} 24`, `resource_waiting{class="chat"} 14`, `workers_needed{class="chat"} 2`)
	})
}
