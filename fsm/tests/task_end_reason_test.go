package fsm_test

import (
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// At the first level, commands contain the reason for the end of a lease as a sentence. At later levels, they contain
// codes.
func TestLeaseReasonForLevel(t *testing.T) {
	why := cause.Because(cause.StreamEndedBy, "node-1").From(cause.Because(cause.NodeDead, "node-1"))
	text, wire := say.Stored(why), func() *limpetv1.Why { return fsm.ReasonToProto(why) }
	if want := (&limpetv1.Why{Code: "STREAM_ENDED/BY_NODE", Args: []string{"node-1"}, Of: []*limpetv1.Why{{Code: "NODE_GONE/DEAD", Args: []string{"node-1"}}}}); !proto.Equal(wire(), want) {
		t.Errorf("a command has the reason %v, want %v", wire(), want)
	}
	for _, command := range []func(why *limpetv1.Why, said string) fsm.Command{
		func(why *limpetv1.Why, said string) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: "w", Why: why, Reason: said}}}
		},
		func(why *limpetv1.Why, said string) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: &limpetv1.SuspectSessions{Node: "n", Why: why, Reason: said}}}
		},
		func(why *limpetv1.Why, said string) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: "w", Why: why, Reason: said}}}
		},
	} {
		for level, want := range map[int32]fsm.Command{state.FirstLevel: command(nil, text), state.NewestLevel: command(wire(), "")} {
			if got := fsm.ForLevel(newTestClusterAt(t, level).m.View(), command(wire(), "")); !proto.Equal(got, want) {
				t.Errorf("at level %d the command is %v, want %v", level, got, want)
			}
		}
	}
}

// Nodes may send reasons of any length. The state stores a reason for each worker, so long reasons are cut.
func TestLeaseReasonIsTruncated(t *testing.T) {
	long := strings.Repeat("x", 1000)
	chain := func(links int, arg string) (why cause.Reason) {
		for i := range links {
			next := cause.Because(cause.NodeDead, arg)
			if i > 0 {
				next = next.From(why)
			}
			why = next
		}
		return why
	}
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 1 w")
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{
		WorkerId: p.id("one"), Session: string(p.worker("one").Lease.Session), Why: fsm.ReasonToProto(chain(9, long)),
	}}})
	got := p.worker("one").Lease.Why
	if got == nil || len(got.Args) != 1 || len(got.Args[0]) > 210 || !strings.HasPrefix(got.Args[0], long[:100]) {
		t.Fatalf("the state stores the reason %+v, want its argument cut", got)
	}
	if want := chain(5, got.Args[0]); !reflect.DeepEqual(*got, want) {
		t.Errorf("the state stores the reason %+v, want the first five of nine causes", got)
	}
}
