package recovery

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The longer log may belong to a node that was disconnected, and lack entries that the others have confirmed since
// then. So the term of the newest entry counts more than the length.
func TestNewerLogIsPreferredToLongerLog(t *testing.T) {
	newer, longer := &StoppedNode{Name: "a", Dir: "a", Term: 3, Index: 10}, &StoppedNode{Name: "b", Dir: "b", Term: 2, Index: 99}
	if err := newer.CheckRecovery(t.Context(), longer); err != nil {
		t.Errorf("recover from the newer log: %v", err)
	}
	if err := longer.CheckRecovery(t.Context(), newer); !errors.Is(err, member.ErrRefused) || !errors.Is(err, ErrNewerLog) {
		t.Errorf("recover from the longer log: got %v", err)
	}
	if got := SortByLog([]*StoppedNode{longer, newer}); got[0] != newer {
		t.Errorf("got node %q first, want the one with the newer log", got[0].Name)
	}
}

func TestOpenFindsTheNewestEntryAndServers(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		d := newDirectory(t, "b")
		d.saveSnapshot()
		d.setTerm(3)
		d.appendServers("b", "d")
		d.appendCommands(clustertest.RegisterWorker(1))
		time.Sleep(time.Minute)
		written := time.Now()
		d.appendCommands(clustertest.RegisterWorker(2))
		d.setTerm(4)
		d.appendEntry(raft.LogNoop, nil)
		d.setTerm(9) // an election without a winner
		if s := d.stop(); s.Name != "b" || s.ClusterID != firstID || s.Term != 4 || s.Index != 6 || !s.Written.Equal(written) || !slices.Equal(s.Servers, d.servers) || s.WasAbstaining {
			t.Errorf("with entries after a snapshot: got %+v, want entry 6 of term 4, the time %v, and the servers b and d", s, written)
		}

		d = newDirectory(t, "a")
		d.saveSnapshot()
		d.appendServers("a", "e")
		d.saveSnapshot()
		d.deleteLog()
		d.abstain()
		if s := d.stop(); s.Term != 2 || s.Index != 3 || !s.Written.IsZero() || !slices.Equal(s.Servers, d.servers) || !s.WasAbstaining {
			t.Errorf("with only snapshots: got %+v, want entry 3 of term 2, no time, the servers a and e, and an abstention", s)
		}
	})
}

func TestOpenRefusesDirectoryWithoutUsableLog(t *testing.T) {
	for name, write := range map[string]func(*testDirectory){
		"no entries":       func(*testDirectory) {},
		"no configuration": func(d *testDirectory) { d.appendEntry(raft.LogNoop, nil) },
		"an invalid command": func(d *testDirectory) {
			d.appendServers("a")
			d.appendEntry(raft.LogCommand, []byte{1})
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				d := newEmptyDirectory(t, "a")
				write(d)
				must(t, d.store.Close())
				for range 2 { // the first attempt must unlock the directory
					if s, err := Open(d.path); s != nil || err == nil || errors.Is(err, logstore.ErrDirectory) {
						t.Fatalf("got %+v, %v; want an error about the log", s, err)
					}
				}
			})
		})
	}
}

func TestCheckRecoveryComparesAllDirectories(t *testing.T) {
	node := func(name, clusterID string, index uint64) *StoppedNode {
		return &StoppedNode{Name: name, ClusterID: clusterID, Term: 2, Index: index}
	}
	for name, c := range map[string]struct {
		from, last *StoppedNode
		want       error
	}{
		"equal logs":                    {node("a", "x", 10), node("c", "x", 10), nil},
		"one more entry":                {node("a", "x", 10), node("c", "x", 11), ErrNewerLog},
		"another cluster":               {node("a", "x", 10), node("c", "y", 10), ErrOtherCluster},
		"the other node has no id yet":  {node("a", "x", 10), node("c", "", 10), nil},
		"the newest node has no id yet": {node("a", "", 10), node("c", "x", 10), nil},
		"a copy of the directory":       {node("a", "x", 10), node("a", "x", 9), ErrSameNode},
	} {
		err := c.from.CheckRecovery(t.Context(), node("b", "x", 1), c.last)
		if !errors.Is(err, c.want) || errors.Is(err, member.ErrRefused) != (c.want != nil) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

// A lost machine often neither accepts nor refuses connections. It must not hide a running node.
func TestCheckRecoveryTriesEveryOtherNodeForASecond(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		var dialed []string
		here, there := net.Pipe()
		s := &StoppedNode{Name: "a", Servers: serversNamed("a", "silent", "running")}
		s.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if dialed = append(dialed, addr); addr == "silent:1" {
				<-ctx.Done()
			}
			return here, ctx.Err()
		}
		testkit.Takes(t, time.Second, func() {
			if err := s.CheckRecovery(t.Context()); !errors.Is(err, ErrNodeAnswers) || !slices.Equal(dialed, []string{"silent:1", "running:1"}) {
				t.Errorf("got %v after connections to %q, want ErrNodeAnswers after connections to both other nodes", err, dialed)
			}
		})
		if _, err := there.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("got %v from the connection, want its end", err)
		}
	})
}

func TestLostNodesOmitsTheRemainingNodes(t *testing.T) {
	s := &StoppedNode{Name: "c", Servers: serversNamed("e", "d", "c", "b", "a")}
	if got := s.LostNodes(&StoppedNode{Name: "d"}, &StoppedNode{Name: "b"}); got != "a, e" {
		t.Errorf("got %q, want a and e", got)
	}
}
