package fsm_test

import (
	"bytes"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// A key that is encrypted again remains the same key. It keeps its age, and its signatures stay valid.
func TestAKeyIsAddedOrReplaced(t *testing.T) {
	put := func(id, private, public string) *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{Id: id, Private: []byte(private), Public: []byte(public)}}}
	}
	b := newTestCluster(t)
	for _, c := range []struct{ id, private, public, got string }{{"", "s", "p", ""}, {"k2", "", "p", "k2"}, {"k2", "s", "", "k2"}} {
		b.expectRefusal(put(c.id, c.private, c.public), `INVALID key "`+c.got+`": KEY_INCOMPLETE`)
	}
	b.now = 5
	if res := b.apply(put("k2", "sealed", "public")); res.Refusal != nil || res.IDs[0] != "k2" {
		t.Fatalf("a valid key returns %+v, want the ID of the key", res)
	}
	b.now = 8
	b.apply(put("k2", "sealed anew", "public"))
	k, ok := b.m.View().Key("k2")
	if !ok || string(k.Private) != "sealed anew" || string(k.Public) != "public" || k.CreatedWall != 6 {
		t.Errorf("the key is %+v, want it with its first creation time, 6", k)
	}
	if first, _ := b.m.View().Key("k1"); len(b.m.View().Keys()) != 2 || !bytes.Equal(first.Private, []byte{1}) {
		t.Errorf("the first key of the cluster is %+v, want it unchanged, beside the new key", first)
	}
	verifyReplay(t, b)
}

// An attacker with the cluster key and an old copy of the state can sign tokens with the keys of that time. Retired
// keys must therefore be removed.
func TestARetiredKeyIsForgotten(t *testing.T) {
	b := newTestCluster(t)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{Id: "k2", Private: []byte("s"), Public: []byte("p")}}})
	retire := func(but string) *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: testTenant, OnlyKeyId: but, Actor: "ops"}}}
	}
	b.expectRefusal(retire("k3"), `NOT_FOUND key "k3": KEY_UNKNOWN`)
	for _, again := range []bool{false, true} {
		if res := b.apply(retire("k2")); res.Refusal != nil || res.Ignored != again {
			t.Errorf("retiring the old keys, again: %t, returns %+v; want it accepted, and a repetition ignored", again, res)
		}
	}
	if keys := b.m.View().Keys(); len(keys) != 1 || keys[0].ID != "k2" {
		t.Errorf("the keys are %v, want only k2", keys)
	}
	if acts := b.m.View().Audits(testTenant, 0); len(acts) != 1 || acts[0].Action != "key retire" || acts[0].Target != "k1" {
		t.Errorf("the acts are %+v, want one record for k1", acts)
	}
	verifyReplay(t, b)
}
