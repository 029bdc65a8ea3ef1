package auth_test

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/auth"
)

func TestProofIsValidForOneAttempt(t *testing.T) {
	const run = state.TaskRunID("0190d3a4-0000-7000-8000-0000000000aa")
	v, _, _ := newTestState(t)
	view := func() state.View { return v }
	one, other := auth.NewAttemptProver(view, nil), auth.NewAttemptProver(view, nil)
	proof := one.Proof(1, run, 1)
	if _, err := uuid.Parse(proof); err != nil {
		t.Errorf("the proof %q is no UUID: %v", proof, err)
	}
	if proof != other.Proof(1, run, 1) || !other.Proves(proof, 1, run, 1) || !one.Proves(strings.ToUpper(proof), 1, run, 1) {
		t.Error("another node of the cluster does not accept the proof")
	}
	foreign, _, _ := newTestState(t)
	for name, made := range map[string]string{
		"the next attempt":    one.Proof(1, run, 2),
		"another task run":    one.Proof(1, "0190d3a4-0000-7000-8000-0000000000ab", 1),
		"another cluster":     auth.NewAttemptProver(func() state.View { return foreign }, nil).Proof(1, run, 1),
		"the task run itself": string(run),
		"nothing":             "",
	} {
		if one.Proves(made, 1, run, 1) {
			t.Errorf("%s proves the attempt", name)
		}
	}
	empty := auth.NewAttemptProver(fsm.NewMachine().View, nil)
	if got := empty.Proof(1, run, 1); got != "" || empty.Proves("", 1, run, 1) || empty.Proves(uuid.Nil.String(), 1, run, 1) {
		t.Errorf("a node without keys makes the proof %q", got)
	}
}

// While the cluster key is replaced, workers still have the proofs of earlier attempts. These are valid as long as the
// old cluster key is accepted.
func TestProofsDuringClusterKeyChange(t *testing.T) {
	keys, both := secret.NewKeys(oldKey, nil), secret.NewKeys(newKey, [][]byte{oldKey})
	first, err := auth.NewKey(keys)
	if err != nil {
		t.Fatal(err)
	}
	m := newTestMachine(t, first)
	a := auth.NewAttemptProver(m.View, keys)
	proof := a.Proof(1, "t", 1)
	due, err := auth.RenewKey(m.View(), both)
	if err != nil {
		t.Fatal(err)
	}
	m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1, Wall: 7}, Commands: []fsm.Command{{Kind: &limpetv1.Command_PutKey{PutKey: due}}}})
	for _, c := range []struct {
		accepted [][]byte
		since    int64
		holds    bool
	}{{[][]byte{oldKey}, 0, true}, {nil, 7, false}, {[][]byte{oldKey}, 0, true}} {
		keys.Set(newKey, c.accepted)
		fresh := auth.NewAttemptProver(m.View, secret.NewKeys(newKey, c.accepted))
		if a.Proves(proof, 1, "t", 1) != c.holds || a.KeyCreated() != c.since || a.Proof(1, "t", 1) != fresh.Proof(1, "t", 1) {
			t.Errorf("with %d accepted old keys, the proof is valid: %t, and proofs are valid since %d", len(c.accepted), !c.holds, a.KeyCreated())
		}
	}
}

// BenchmarkProves measures how long a node takes to verify the proof in a worker's report.
func BenchmarkProves(b *testing.B) {
	v, _, _ := newTestState(b)
	a := auth.NewAttemptProver(func() state.View { return v }, nil)
	const run = state.TaskRunID("0190d3a4-0000-7000-8000-0000000000aa")
	proof := a.Proof(1, run, 1)
	b.ReportAllocs()
	for b.Loop() {
		if !a.Proves(proof, 1, run, 1) {
			b.Fatal("the proof is not valid")
		}
	}
}
