package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// rememberedCommandKinds are the commands that must not be applied again when a caller repeats a request because it got
// no answer. All other kinds can be repeated: they are harmless, or they name an attempt or epoch that is over by then.
// Never remove a kind: a log may contain a request whose repetition follows later.
var rememberedCommandKinds = strings.Fields(`put_settings record_act put_workflow set_workflow delete_workflow
	attach_session remove_worker put_worker_labels set_worker_mode report_exit
	cancel_tasks replay_tasks push_events refresh_timeout put_logs release_pin move_pin revoke_token keep_token put_tenant delete_tenant
	put_schedules set_schedules delete_schedules put_filter delete_filter put_webhook delete_webhook put_rate_limit delete_rate_limit pause_rate_limit
	resume_rate_limit release_key pause_workflow add_wait add_children add_memo branch_task release_sticky_key reset_topic delete_topic
	import_stored_keys delete_stored_keys forget_step settle_held_calls forget_disk`)

func TestRememberedCommands(t *testing.T) {
	kinds := (&limpetv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	found := 0
	for i := range kinds.Len() {
		name := string(kinds.Get(i).Name())
		want := slices.Contains(rememberedCommandKinds, name)
		if want {
			found++
		}
		for _, asked := range []bool{false, true} { // whether the caller asks the node to remember the result
			b := newTestCluster(t)
			cmd := func(id string) fsm.Command {
				c := &limpetv1.Command{RequestId: []byte(id), Remember: asked}
				c.ProtoReflect().Set(kinds.Get(i), c.ProtoReflect().NewField(kinds.Get(i)))
				return c
			}
			b.apply(cmd("once"), cmd(""))
			if got := fsm.WasApplied(b.m.View(), cmd("once")); got != (want || asked) {
				t.Errorf("%s, with Remember set to %t, is remembered: %t; want the opposite", name, asked, got)
			}
			if v := b.m.View(); fsm.WasApplied(v, cmd("another")) || fsm.WasApplied(v, cmd("")) {
				t.Errorf("%s is remembered for another request ID, or without one", name)
			}
			if again := b.apply(cmd("once")); (want || asked) && !again.Ignored {
				t.Errorf("%s is applied twice: %+v", name, again)
			}
		}
	}
	if found != len(rememberedCommandKinds) {
		t.Errorf("%d of the %d kinds in rememberedKinds exist", found, len(rememberedCommandKinds))
	}
}

// Each node may propose to bootstrap the cluster. Only the first proposal counts; the others return the ID of the
// existing cluster.
func TestClusterIsBootstrappedOnce(t *testing.T) {
	found := func(change func(*limpetv1.Bootstrap)) fsm.Command {
		c := &limpetv1.Bootstrap{TenantId: testTenant, TenantName: "default", ClusterId: "c1", KeyId: "k1", Key: []byte("sealed"), PublicKey: []byte("public"), Settings: &limpetv1.Settings{MaxRequeues: 3}}
		change(c)
		return &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: c}}
	}
	b := &testCluster{t: t, m: fsm.NewMachine()}
	for want, change := range map[string]func(*limpetv1.Bootstrap){
		`INVALID tenant_id "default": MUST_BE_UUID`:               func(c *limpetv1.Bootstrap) { c.TenantId = "default" },
		`INVALID bootstrap "": BOOTSTRAP_INCOMPLETE`:              func(c *limpetv1.Bootstrap) { c.ClusterId = "" },
		`INVALID bootstrap "c1": BOOTSTRAP_INCOMPLETE`:            func(c *limpetv1.Bootstrap) { c.KeyId = "" },
		`INVALID bootstrap "c1": BOOTSTRAP_INCOMPLETE...`:         func(c *limpetv1.Bootstrap) { c.Key = nil },
		`INVALID max_requeues "-1": MUST_NOT_BE_NEGATIVE/SETTING`: func(c *limpetv1.Bootstrap) { c.Settings.MaxRequeues = -1 },
	} {
		b.expectRefusal(found(change), want)
	}
	b.now = 4
	if res := b.apply(found(func(*limpetv1.Bootstrap) {})); res.Refusal != nil || res.Ignored || res.IDs[0] != "c1" {
		t.Fatalf("the first bootstrap returns %+v; want the ID of a new cluster", res)
	}
	v := b.m.View()
	tenant, _ := v.Tenant(testTenant)
	key, _ := v.Key("k1")
	if *tenant != (state.Tenant{ID: testTenant, Name: "default", CreatedWall: 5}) || string(key.Private) != "sealed" || string(key.Public) != "public" ||
		key.CreatedWall != 5 || v.ClusterID() != "c1" || v.Settings().MaxRequeues != 3 {
		t.Errorf("the cluster is %q with tenant %+v, key %+v and settings %+v; want the values from the command", v.ClusterID(), tenant, key, v.Settings())
	}
	second := found(func(c *limpetv1.Bootstrap) {
		c.ClusterId, c.KeyId, c.TenantId, c.Settings = "c2", "k2", "22222222-2222-4222-8222-222222222222", nil
	})
	if res := b.apply(second); res.Refusal != nil || !res.Ignored || res.IDs[0] != "c1" || len(b.m.View().Keys()) != 1 {
		t.Errorf("the second bootstrap returns %+v, and there are %d keys, want 1", res, len(b.m.View().Keys()))
	}
	verifyReplay(t, b)
}

// A node that doesn't know a command must stop. If it skipped the command, its state would differ from the state of the
// other nodes.
func TestUnknownCommandPanics(t *testing.T) {
	defer func() {
		if text := fmt.Sprint(recover()); !strings.Contains(text, "command of unknown kind") || !strings.Contains(text, "upgrade this node") {
			t.Errorf("the machine does not stop: %s, want it to name the unknown command and to ask for an upgrade", text)
		}
	}()
	fsm.NewMachine().ApplyCommands([]fsm.Command{{}})
}
