package agent

import (
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

func TestStoppedAgentWarnsOfKeptKeys(t *testing.T) {
	const withKey = `{"limpet.pin.key":"17"}`
	for name, c := range map[string]struct {
		state    State
		metadata string
		keys     int64
		err      error
		want     string // part of the only line of the log; empty for no line
	}{
		"keys stay":              {StateDisk, withKey, 3, nil, "keys=3"},
		"the token can't list":   {StateDisk, withKey, 0, status.Error(codes.PermissionDenied, "no"), "--state memory"},
		"all keys have left":     {StateDisk, withKey, 0, nil, ""},
		"no task had a key":      {StateDisk, `{}`, 3, nil, ""},
		"the state is in memory": {StateMemory, withKey, 3, nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				set := nodetest.AnsweringNodes(t, func(_ string, _, reply any) error {
					if r, ok := reply.(*limpetv1.ListStickyKeysResponse); ok {
						r.Bound = c.keys
					}
					return c.err
				}, "a:1")
				defer set.Close()
				var log strings.Builder
				a := &Agent{cfg: Config{State: c.state}, log: slog.New(slog.NewTextHandler(&log, nil)), nodes: set, proxy: newProxy(set, nil, "t", nil, discardLogger())}
				a.proxy.workers["w"] = &localWorker{id: "w", unsubscribed: true}
				task := newStartAction("r", 0)
				task.AdditionalMetadata = &c.metadata
				data, err := proto.Marshal(task)
				if err != nil {
					t.Fatal(err)
				}
				(&assignmentStream{proxy: a.proxy, worker: "w", forwarded: nodes.NewRecentKeys[assignment](1)}).isDuplicate(&rawMessage{data: data})
				a.warnOfKeptKeys(t.Context())
				if got := log.String(); strings.Count(got, "\n") != min(1, len(c.want)) || !strings.Contains(got, c.want) {
					t.Errorf("the log is %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestWorkerWithStateInMemoryKeepsNoKeys(t *testing.T) {
	for options, want := range map[string]int{"free=f state=memory": 0, "free=state=memory": 1} {
		p := newProxy(nil, nil, "t", nil, discardLogger())
		labels := map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: &options}, "note": {StrValue: new("state=memory")}}
		p.workers["w"] = &localWorker{id: "w", hasServedKeys: true, hasStateInMemory: hasStateInMemory(labels)}
		if got := p.workersThatKeepKeys(); len(got) != want {
			t.Errorf("%s: the workers %v keep their keys, want %d", options, got, want)
		}
	}
}
