package lab

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/websocket"

	"github.com/limpet-dev/limpet/faults/history"
)

// The scenario "ports" has two kinds of clients. Steady clients ask the same keys all the time, through each node and in each
// way, so that they see the first answer of a new instance and the last answer of the old one. Roaming clients visit random keys
// for a moment, which makes the workers evict keys.

const (
	steadyKeys = 2
	// askPause is the time between two requests or messages of a client.
	askPause = 100 * time.Millisecond
	// A client gives up after this time without an answer. A roaming client waits until its key may displace a busy key.
	steadyPatience, roamingPatience = 8 * time.Second, 15 * time.Second
	// These constants limit the answers of one visit.
	steadyAnswers, roamingAnswers = 300, 10
)

// errUnexpected marks a failure that no fault explains.
const errUnexpected = constantError("unexpected answer")

// portClients contains the clients of the scenario "ports", and records their answers.
type portClients struct {
	lab  *Lab
	http *http.Client
	// lastRequest is the number of the latest request or message.
	lastRequest atomic.Int64

	mu      sync.Mutex
	answers []history.PortAnswer
	// latest has the latest instance that has answered, by its key.
	latest map[string]history.PortInstance
	// failures counts the visits that have ended early, by a short reason.
	failures   map[string]int
	unexpected []error
}

func newPortClients(l *Lab) *portClients {
	return &portClients{
		lab: l, http: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxClients}},
		latest: map[string]history.PortInstance{}, failures: map[string]int{},
	}
}

func portKey(i int) string { return "key-" + strconv.Itoa(i+1) }

func askKinds() []string { return []string{askPlain, askStream, askWebSocket} }

// portVisit is a series of plain requests, one streamed answer, or one WebSocket.
type portVisit struct {
	node      *node
	key, kind string
	answers   int
	patience  time.Duration
}

// runSteadyClients returns when ctx has ended.
func (g *portClients) runSteadyClients(ctx context.Context) {
	var wg sync.WaitGroup
	for key := range steadyKeys {
		for _, n := range g.lab.nodes {
			for _, kind := range askKinds() {
				wg.Go(func() {
					for sleep(ctx, askPause) == nil {
						g.visit(ctx, portVisit{n, portKey(key), kind, steadyAnswers, steadyPatience})
					}
				})
			}
		}
	}
	wg.Wait()
}

// runRoamingClients visits the first keys keys, and returns when ctx has ended.
func (g *portClients) runRoamingClients(ctx context.Context, keys int) {
	var wg sync.WaitGroup
	nodes, kinds := g.lab.nodes, askKinds()
	for i := range g.lab.cfg.Clients {
		chance := rand.New(rand.NewPCG(g.lab.cfg.Seed, uint64(i))) //nolint:gosec // repeatable on purpose
		wg.Go(func() {
			for sleep(ctx, time.Duration(chance.Int64N(int64(time.Second)))) == nil {
				n, key, kind := nodes[chance.IntN(len(nodes))], portKey(chance.IntN(keys)), kinds[chance.IntN(len(kinds))]
				g.visit(ctx, portVisit{n, key, kind, 1 + chance.IntN(roamingAnswers), roamingPatience})
			}
		})
	}
	wg.Wait()
}

// visit records the answers of a visit, or its failure. It reports whether all answers have arrived.
func (g *portClients) visit(ctx context.Context, v portVisit) bool {
	patient, giveUp := context.WithCancel(ctx)
	defer giveUp()
	silence := time.AfterFunc(v.patience, giveUp)
	defer silence.Stop()
	record := func(request int64, sent time.Time, raw []byte) error {
		silence.Reset(v.patience)
		return g.record(v, request, sent, raw)
	}
	ask := map[string]func(context.Context, portVisit, recordAnswer) error{askPlain: g.askPlainly, askStream: g.readStream, askWebSocket: g.exchangeMessages}
	err := ask[v.kind](patient, v, record)
	if err == nil || ctx.Err() != nil {
		return err == nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	status, isRefused := errors.AsType[statusError](err)
	switch {
	case errors.Is(err, errUnexpected):
		g.unexpected = append(g.unexpected, fmt.Errorf("%s through %s (%s) at %v: %w", v.key, v.node.name, v.kind, g.lab.history.Since(time.Now()), err))
	case isRefused:
		g.failures[status.Error()]++
	case patient.Err() != nil:
		g.failures["timeout"]++
	default:
		g.failures["connection ended or refused"]++
	}
	return false
}

// recordAnswer records raw, a [serverLine], as the answer to a request that was sent at the time sent.
type recordAnswer func(request int64, sent time.Time, raw []byte) error

func (g *portClients) record(v portVisit, request int64, sent time.Time, raw []byte) error {
	arrived := time.Now()
	var line serverLine
	if err := json.Unmarshal(raw, &line); err != nil {
		return fmt.Errorf("%w: %q: %w", errUnexpected, raw, err)
	}
	h := g.lab.history
	a := history.PortAnswer{Key: v.key, Node: v.node.name, Kind: v.kind, Request: request, Echo: line.Echo, Sent: h.Since(sent), Arrived: h.Since(arrived), From: line.From}
	if v.kind == askStream { // all processes have the same wall clock, and only the line's age depends on it
		a.Sent = max(a.Sent, a.Arrived-arrived.Sub(time.Unix(0, line.Written)))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.answers = append(g.answers, a)
	if a.From.IsLaterThan(g.latest[a.From.Key]) {
		g.latest[a.From.Key] = a.From
	}
	return nil
}

func (g *portClients) latestInstance(key string) history.PortInstance {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.latest[key]
}

// countAnsweredSteadyClients counts the combinations of a steady key, a node and a way of asking that have an answer after since.
func (g *portClients) countAnsweredSteadyClients(since time.Duration) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	isAnswered := map[[3]string]bool{}
	for _, a := range slices.Backward(g.answers) {
		if a.Arrived < since {
			break
		}
		for i := range steadyKeys {
			if a.Key == portKey(i) {
				isAnswered[[3]string{a.Key, a.Node, a.Kind}] = true
			}
		}
	}
	return len(isAnswered)
}

func (g *portClients) recordedAnswers() []history.PortAnswer {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.answers)
}

func (g *portClients) url(v portVisit) string {
	return g.lab.cluster.HTTP(v.node.number) + "/api/v1/port/" + portClassName + "/" + v.key + "/" + portName + "/" + v.kind
}

// statusError is the status of an answer with which a node reports a fault.
type statusError int

func (s statusError) Error() string { return "status " + strconv.Itoa(int(s)) }

// send returns the body of an answer with the status 200, which the caller must close.
func (g *portClients) send(ctx context.Context, method, url, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+g.lab.token)
	response, err := g.http.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer func() { _ = response.Body.Close() }()
	text, _ := io.ReadAll(response.Body) // only for the message
	if response.StatusCode == http.StatusBadGateway || response.StatusCode == http.StatusServiceUnavailable {
		return nil, statusError(response.StatusCode)
	}
	return nil, fmt.Errorf("%w: %s: %s", errUnexpected, response.Status, text)
}

func (g *portClients) askPlainly(ctx context.Context, v portVisit, record recordAnswer) error {
	return g.repeatRequest(ctx, v.answers, record, func(request string) ([]byte, error) {
		body, err := g.send(ctx, http.MethodPost, g.url(v), request)
		if err != nil {
			return nil, err
		}
		defer func() { _ = body.Close() }()
		return io.ReadAll(body)
	})
}

// repeatRequest calls ask count times, each time with a new number, and records the answers.
func (g *portClients) repeatRequest(ctx context.Context, count int, record recordAnswer, ask func(request string) ([]byte, error)) error {
	for range count {
		request, sent := g.lastRequest.Add(1), time.Now()
		raw, err := ask(strconv.FormatInt(request, 10))
		if err != nil {
			return err
		}
		if err := cmp.Or(record(request, sent, raw), sleep(ctx, askPause)); err != nil {
			return err
		}
	}
	return nil
}

func (g *portClients) readStream(ctx context.Context, v portVisit, record recordAnswer) error {
	request, sent := g.lastRequest.Add(1), time.Now()
	body, err := g.send(ctx, http.MethodGet, fmt.Sprintf("%s?request=%d&lines=%d", g.url(v), request, v.answers), "")
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	lines := bufio.NewReader(body)
	for count := 0; ; count++ {
		raw, err := lines.ReadBytes('\n')
		switch {
		case errors.Is(err, io.EOF) && count == v.answers:
			return nil
		case errors.Is(err, io.EOF): // a caller couldn't tell this stream from a complete one
			return fmt.Errorf("%w: the stream has ended in order after %d of %d lines", errUnexpected, count, v.answers)
		case err != nil:
			return err
		}
		if err := record(request, sent, raw); err != nil {
			return err
		}
	}
}

func (g *portClients) exchangeMessages(ctx context.Context, v portVisit, record recordAnswer) error {
	config, err := websocket.NewConfig("ws"+strings.TrimPrefix(g.url(v), "http"), g.lab.cluster.HTTP(v.node.number))
	if err != nil {
		return err
	}
	config.Header.Set("Authorization", "Bearer "+g.lab.token)
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", config.Location.Host)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() }) // ctx ends with the visit
	socket, err := websocket.NewClient(config, conn)
	if err != nil {
		return err
	}
	// This library returns a frame that was cut as if it were complete. A decoder reads on, and notices the end.
	messages := json.NewDecoder(socket)
	return g.repeatRequest(ctx, v.answers, record, func(request string) ([]byte, error) {
		if err := websocket.Message.Send(socket, request); err != nil {
			return nil, err
		}
		var raw json.RawMessage
		err := messages.Decode(&raw)
		return raw, err
	})
}
