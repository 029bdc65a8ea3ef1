package limpet_test

import (
	"encoding/base64"
	"log/slog"
	"testing"

	"google.golang.org/grpc"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// tokenWithAddress returns a token that contains the address of its cluster.
func tokenWithAddress(addr string) string {
	return "e30." + base64.RawURLEncoding.EncodeToString([]byte(`{"grpc_broadcast_address":"`+addr+`"}`)) + ".c2ln"
}

// The order of precedence is: options of the program, variables of Limpet, variables of the
// published SDKs, contents of the token.
func TestSettingsPrecedence(t *testing.T) {
	option := func(o limpet.Option) []limpet.Option { return []limpet.Option{o} }
	for _, c := range []struct {
		name string
		env  map[string]string
		opts []limpet.Option
		want string
	}{
		{"address in token", map[string]string{"HATCHET_CLIENT_TOKEN": tokenWithAddress("h:1")}, nil, "h:1"},
		{"LIMPET_TOKEN before HATCHET_CLIENT_TOKEN", map[string]string{"HATCHET_CLIENT_TOKEN": tokenWithAddress("h:1"), "LIMPET_TOKEN": tokenWithAddress("l:1") + "\n"}, nil, "l:1"},
		{"WithToken before environment", map[string]string{"HATCHET_CLIENT_TOKEN": tokenWithAddress("h:1"), "LIMPET_TOKEN": tokenWithAddress("l:1")}, option(limpet.WithToken(tokenWithAddress("o:1"))), "o:1"},
		{"HATCHET_CLIENT_HOST_PORT before token", map[string]string{"LIMPET_TOKEN": tokenWithAddress("l:1"), "HATCHET_CLIENT_HOST_PORT": "h:2"}, nil, "h:2"},
		{"LIMPET_ADDR before HATCHET_CLIENT_HOST_PORT", map[string]string{"LIMPET_TOKEN": tokenWithAddress("l:1"), "HATCHET_CLIENT_HOST_PORT": "h:2", "LIMPET_ADDR": "l:2"}, nil, "l:2"},
		{"WithEndpoints before environment", map[string]string{"LIMPET_TOKEN": tokenWithAddress("l:1"), "HATCHET_CLIENT_HOST_PORT": "h:2", "LIMPET_ADDR": "l:2"}, option(limpet.WithEndpoints("o:2")), "o:2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, name := range []string{"HATCHET_CLIENT_TOKEN", "LIMPET_TOKEN", "HATCHET_CLIENT_HOST_PORT", "LIMPET_ADDR"} {
				t.Setenv(name, c.env[name])
			}
			w := &fakeCluster{}
			client, err := limpet.New(append(c.opts, limpet.WithLogger(slog.New(slog.DiscardHandler)), limpet.WithDialOptions(grpc.WithUnaryInterceptor(w.unary)))...)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = client.Close() }()
			if err := client.Push(t.Context(), "k", testInput{}); err != nil {
				t.Fatal(err)
			}
			if got := w.takeCalls("Push")[0].node; got != c.want {
				t.Errorf("connected to node %s, want %s", got, c.want)
			}
		})
	}
}

func TestCancelAndReplaySendRunIDs(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		if err := w.client.Cancel(t.Context(), "r1", "r2"); err != nil {
			t.Error(err)
		}
		if err := w.client.Replay(t.Context(), "r3"); err != nil {
			t.Error(err)
		}
		cancelled, replayed := w.takeCalls("CancelTasks"), w.takeCalls("ReplayTasks")
		if len(cancelled) != 1 || len(replayed) != 1 {
			t.Fatalf("got %d calls of CancelTasks and %d of ReplayTasks, want 1 of each", len(cancelled), len(replayed))
		}
		if r := cancelled[0].request.(*compatv1.CancelTasksRequest).GetExternalIds(); len(r) != 2 || r[0] != "r1" || r[1] != "r2" { //nolint:forcetypeassert // requests of this method have this type
			t.Errorf("got cancelled runs %q, want r1 and r2", r)
		}
		if r := replayed[0].request.(*compatv1.ReplayTasksRequest).GetExternalIds(); len(r) != 1 || r[0] != "r3" { //nolint:forcetypeassert // requests of this method have this type
			t.Errorf("got replayed runs %q, want r3", r)
		}
	})
}
