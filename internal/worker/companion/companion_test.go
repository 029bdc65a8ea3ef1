package companion

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// deadNode refuses connections.
const deadNode = "127.0.0.1:1"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// library plays the library's side of a companion that runs in the test's process.
type library struct {
	in       *json.Encoder
	messages chan message
	hasEnded atomic.Bool
	result   chan error
}

func (l *library) Write(line []byte) (int, error) {
	var m message
	err := json.Unmarshal(line, &m)
	l.messages <- m
	return len(line), err
}

func (l *library) watch(int) (func() bool, error) { return l.hasEnded.Load, nil }

func start(t *testing.T, cfg config) *library {
	t.Helper()
	r, w := io.Pipe()
	t.Cleanup(func() { _ = w.Close() })
	l := &library{in: json.NewEncoder(w), messages: make(chan message, 100), result: make(chan error, 1)}
	go func() {
		l.result <- run(t.Context(), json.NewDecoder(r), &output{lines: json.NewEncoder(l)}, "v1", l.watch)
	}()
	must(t, l.in.Encode(cfg))
	return l
}

func TestOnlyTheProcessProvesTheEndOfTheParent(t *testing.T) {
	const never = time.Hour
	for _, c := range []struct {
		name              string
		closesInput       bool
		parentLife, takes time.Duration
		want              ending
	}{
		{"kill", true, 0, quickPollInterval, parentEnded},
		{"slow exit", true, time.Second, time.Second, parentEnded},
		{"forked child has the pipe", false, time.Minute, time.Minute + lastLinesTimeout, parentEnded},
		{"closed descriptors", true, never, abandonedAfter, abandoned},
	} {
		synctest.Test(t, func(t *testing.T) {
			updates := make(chan update, 2)
			updates <- update{Worker: "first"}
			updates <- update{Worker: "second"}
			if c.closesInput {
				close(updates)
			}
			w, began := &worker{}, time.Now()
			got := w.waitForEnd(updates, func() bool { return time.Since(began) >= c.parentLife })
			if got != c.want || time.Since(began) != c.takes || w.currentID() != "second" {
				t.Errorf("%s: got ending %d of %q after %v, want %d after %v", c.name, got, w.currentID(), time.Since(began), c.want, c.takes)
			}
		})
	}
}

func TestWarnsOnceIfOnlyTheWorkerConnects(t *testing.T) {
	for name, c := range map[string]struct {
		worker string
		first  error
		want   []time.Duration
	}{
		"only the worker connects": {"w", io.EOF, []time.Duration{connectPatience}},
		"the cluster is down":      {"", io.EOF, nil},
		"a later outage":           {"w", nil, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			var out bytes.Buffer
			var got []time.Duration
			w, began := &worker{}, time.Now()
			w.apply(update{Worker: c.worker})
			onContact := w.warnIfOnlyWorkerConnects(slog.New(&output{lines: json.NewEncoder(&out)}))
			onContact(c.first)
			for range 60 {
				time.Sleep(time.Second)
				if onContact(io.EOF); out.Len() > 0 {
					got = append(got, time.Since(began))
					out.Reset()
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%s: got warnings after %v, want %v", name, got, c.want)
			}
		})
	}
}

func TestReportPassesDeadAndFrozenNodes(t *testing.T) {
	frozen, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	defer func() { _ = frozen.Close() }()
	node := nodetest.StartOnPort(t)
	l := start(t, config{Addresses: []string{deadNode, frozen.Addr().String()}, Incarnation: "i", update: update{Worker: "w", Node: node.Addr}})
	l.hasEnded.Store(true)
	must(t, <-l.result)
	want := &limpetv1.ReportExitRequest{WorkerId: "w", Incarnation: "i"}
	if got, _ := node.Next(t, "ReportExit").Request.(proto.Message); !proto.Equal(got, want) {
		t.Errorf("got report %v, want %v", got, want)
	}
}

func TestReportIsRepeatedForALimitedTime(t *testing.T) {
	for code, want := range map[codes.Code]time.Duration{codes.OK: 0, codes.NotFound: 0, codes.Unavailable: reportTimeout} {
		synctest.Test(t, func(t *testing.T) {
			answers := map[string]codes.Code{"node:1": code, "stranger:1": codes.Unauthenticated}
			set := nodetest.AnsweringNodes(t, func(node string, _, _ any) error { return status.Error(answers[node], "") }, "node:1", "stranger:1")
			defer set.Close()
			began := time.Now()
			reportExit(t.Context(), set, "token", &limpetv1.ReportExitRequest{})
			if got := time.Since(began); got != want {
				t.Errorf("%v: returned after %v, want %v", code, got, want)
			}
		})
	}
}

func TestResumeNeedsNoNode(t *testing.T) {
	taken, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	defer func() { _ = taken.Close() }()
	old, err := parseResume("")
	must(t, err)
	old.addr = taken.Addr().String()
	old.cluster = &limpetv1.GetNodesResponse{GossipLabel: "workers", GossipKeys: [][]byte{make([]byte, 32)}, Nodes: []*limpetv1.MemberNode{{Grpc: deadNode}}}
	resume := func(text string) *library {
		l := start(t, config{Addresses: []string{deadNode}, Resume: text})
		if got := (<-l.messages).Name; got != old.identity.Name() {
			t.Errorf("got name %q, want %q", got, old.identity.Name())
		}
		return l
	}
	stop := func(l *library) {
		must(t, l.in.Encode(update{Stop: true}))
		must(t, <-l.result)
	}
	first := resume(old.text())
	moved, err := parseResume((<-first.messages).Resume) // the text changes, because the port is taken
	must(t, err)
	isListening := func() bool {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", moved.addr)
		return err == nil && conn.Close() == nil
	}
	stop(first)
	testkit.WaitFor(t, "the port to be free", func() bool { return !isListening() })
	second := resume(moved.text())
	testkit.WaitFor(t, "gossip at the same port", isListening)
	stop(second)
}

func TestBadStartGivesAWarningAndNoName(t *testing.T) {
	addrs := []string{deadNode}
	for name, first := range map[string]any{
		"no settings":      "text",
		"wrapper":          config{Parent: os.Getpid(), Addresses: addrs},
		"no address":       config{Parent: os.Getppid()},
		"malformed resume": config{Parent: os.Getppid(), Addresses: addrs, Resume: "x"},
		"short key":        config{Parent: os.Getppid(), Addresses: addrs, Resume: `{"seed":"AA=="}`},
	} {
		var in, out bytes.Buffer
		var got message
		must(t, json.NewEncoder(&in).Encode(first))
		err := Run(t.Context(), &in, &out, "v1")
		must(t, json.Unmarshal(out.Bytes(), &got))
		if err == nil || got != (message{Warning: err.Error()}) {
			t.Errorf("%s: got %+v and error %v, want only a warning", name, got, err)
		}
	}
}

func TestMissingTLSFileTrustsNoServer(t *testing.T) {
	var out bytes.Buffer
	cfg := (&tlsSettings{CA: t.TempDir() + "/missing"}).loader(slog.New(&output{lines: json.NewEncoder(&out)}))()
	if cfg.RootCAs == nil || out.Len() == 0 {
		t.Errorf("got authorities %v and output %q, want an empty pool and a warning", cfg.RootCAs, &out)
	}
}

func TestDefaultPort(t *testing.T) {
	for addr, want := range map[string]string{"node": "node:443", "node:1": "node:1", "[::1]": "[::1]:443"} {
		if got := withPort(addr); got != want {
			t.Errorf("%s: got %s, want %s", addr, got, want)
		}
	}
}
