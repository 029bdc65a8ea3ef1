package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

const benchCalls = 1_000_000

// benchCall returns the n-th call of the history. The key "first" has only the oldest call. The keys "quiet" and "noisy" have
// a tenth of the calls each, and 10,000 keys share the rest. Each call logs a line, but only ten calls of "quiet" do.
func benchCall(tenant state.TenantID, n int, rng *rand.Rand, now time.Time) *state.Archived {
	key := strconv.Itoa(rng.IntN(10_000))
	switch {
	case n == 0:
		key = "first"
	case n%10 == 1:
		key = "quiet"
	case n%10 == 2:
		key = "noisy"
	}
	id := fmt.Sprintf("%08x-0000-7000-8000-%012x", n, rng.Int64N(1<<48))
	wall := now.Add(time.Duration(n-benchCalls) * time.Millisecond).UnixNano()
	r := &state.Run{
		ID: state.RunID(id), Tenant: tenant, Seq: state.Seq(n), Status: state.Completed, Tasks: []state.TaskRunID{state.TaskRunID(id)},
		Sticky: &state.RunKey{ID: state.NewKeyID(tenant, "chat", key)}, Input: fmt.Appendf(nil, `{"key":%q,"input":"%x"}`, key, rng.Uint64()),
		FinishedAt: state.Instant(n + 1), CreatedWall: wall - 2000, StartedWall: wall - 1000, FinishedWall: wall,
	}
	task := &state.TaskRun{ID: r.Tasks[0], Run: r.ID, Tenant: tenant, Status: r.Status, Output: []byte(`{"output":true}`), FinishedWall: wall}
	a := &state.Archived{Run: r, Tasks: []*state.TaskRun{task}}
	if key != "quiet" || n%(benchCalls/10) == 1 {
		a.Logs = []*state.LogLine{{Task: task.ID, Run: r.ID, Seq: benchLine(n), Wall: wall, Level: "INFO", Message: fmt.Sprint("answered message ", n)}}
	}
	return a
}

func benchLine(n int) state.Seq { return state.Seq(n+1) << 12 }

// startNodeWithCalls starts a node whose history has benchCalls calls. It returns a client, and a context with its token.
func startNodeWithCalls(b *testing.B) (context.Context, limpetv1.AdminClient) {
	b.Helper()
	check := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	program, err := testkit.BuildProgram(b.Context(), b.TempDir())
	check(err)
	d := &devcluster.Cluster{Dir: b.TempDir(), Base: devcluster.TestPort(), Nodes: 1, Program: program, NoFaults: true}
	_, err = d.Prepare(false)
	check(err)
	b.Cleanup(d.Stop)
	formed, err := d.Start(b.Context())
	check(err)
	claims, err := auth.UnverifiedClaims(formed.Token)
	check(err)
	d.Stop()

	store, err := history.Open(history.Config{Dir: d.Path(d.Name(0), history.Folder), Bounds: history.Bounds{MaxAge: 24 * time.Hour, MaxBytes: 2 << 30}})
	check(err)
	rng, now := rand.New(rand.NewPCG(1, 1)), time.Now()
	for n := range benchCalls {
		store.Add([]*state.Archived{benchCall(claims.Tenant, n, rng, now)})
	}
	check(store.Close())

	_, err = d.Start(b.Context())
	check(err)
	conn, err := grpc.NewClient(d.GRPC(0), grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	b.Cleanup(func() { _ = conn.Close() })
	return metadata.AppendToOutgoingContext(b.Context(), "authorization", "bearer "+formed.Token), limpetv1.NewAdminClient(conn)
}

// BenchmarkKeyInHistory asks a real node for the calls and the log of a key among a million calls. The requests follow each
// other at once, so the times include the pauses of the processor budget. LIMPET_BIN selects another build for the node.
func BenchmarkKeyInHistory(b *testing.B) {
	ctx, a := startNodeWithCalls(b)
	for _, c := range []struct {
		key  string
		want int
	}{{"first", 1}, {"none", 0}, {"17", 50}, {"noisy", 50}} {
		b.Run("runs/"+c.key, func(b *testing.B) {
			requests := 0
			for b.Loop() {
				req, found := &limpetv1.ListRunsRequest{StickyKey: "chat/" + c.key}, 0
				for more := true; more; requests++ {
					req.Limit = int32(50 - found)
					res, err := a.ListRuns(ctx, req)
					if err != nil {
						b.Fatal(err)
					}
					req.Cursor, found = res.GetNext(), found+len(res.GetRuns())
					more = res.GetMore() && found < 50
				}
				if found != c.want {
					b.Fatalf("found %d runs, want %d", found, c.want)
				}
			}
			b.ReportMetric(float64(requests)/float64(b.N), "requests/op")
		})
	}
	for _, c := range []struct {
		name, key string
		after     state.Seq
		want      int
	}{
		{key: "first", want: 1},
		{key: "none"},
		{key: "quiet", want: 10},
		{key: "noisy", want: 1000},
		{name: "following", key: "noisy", after: benchLine(benchCalls - 100), want: 10},
	} {
		b.Run("logs/"+cmp.Or(c.name, c.key), func(b *testing.B) {
			for b.Loop() {
				res, err := a.ListLogs(ctx, &limpetv1.ListLogsRequest{StickyKey: "chat/" + c.key, After: uint64(c.after)})
				if err != nil || len(res.GetLines()) != c.want {
					b.Fatalf("got %d lines, %v; want %d", len(res.GetLines()), err, c.want)
				}
			}
		})
	}
}
