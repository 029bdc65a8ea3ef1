package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

const (
	// busyKeys is the number of keys of a class that clients call at the same time. A key is replaced by a new one after
	// callsPerKey calls, so that lists and Porcupine's searches stay short.
	busyKeys, callsPerKey = 3, 150
	maxClientPause        = 300 * time.Millisecond
	// followPause is how long methodFollow waits before it calls its own key. Calls that the cluster accepts meanwhile
	// must come first. Timers can end a little early, so clients rely only on provenPause.
	followPause, provenPause = 100 * time.Millisecond, 90 * time.Millisecond
	// requestTimeout limits one HTTP request. Nodes answer after requestWait at the latest.
	requestWait, requestTimeout = time.Second, 2 * time.Second
	// relayedAppend is the name in the history for the call that methodRelay makes.
	relayedAppend = "append from " + methodRelay
	// timerAppend and childAppend are the names for the calls that methodRemind causes.
	timerAppend, childAppend = "append from a timer", "append from " + methodRemind
	maxTimerDelay            = 500 * time.Millisecond
	maxPeekPause             = 200 * time.Millisecond
)

// listClients contains the clients of the scenario "classes", and records their calls.
type listClients struct {
	lab  *Lab
	http *http.Client
	// lastNumber is the latest number that was used as a value or as an idempotency key.
	lastNumber atomic.Int64
	races      operatorRaces

	mu       sync.Mutex
	calls    []history.ListCall
	refusals []error
}

func newListClients(l *Lab) *listClients {
	return &listClients{lab: l, http: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxClients}}}
}

// listClient makes one call of a class at a time.
type listClient struct {
	*listClients

	class string
	rand  *rand.Rand
	// cancelsCall is true if the client cancels its current call as soon as it knows the run.
	cancelsCall bool
	// releasesKey is true if the current call releases its key.
	releasesKey bool
}

func (g *listClients) newClient(class string, number int) *listClient {
	stream := uint64(number*len(Languages()) + slices.Index(Languages(), class))
	return &listClient{listClients: g, class: class, rand: rand.New(rand.NewPCG(g.lab.cfg.Seed, stream))} //nolint:gosec // repeatable on purpose
}

// start starts the clients of each class. The returned function stops them after their current calls. It returns an
// error if these calls get no answer in time.
func (g *listClients) start(ctx context.Context, classes []string) (stop func() error) {
	ctx, abandon := context.WithCancel(ctx)
	isWanted, finish := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for _, class := range classes {
		var counts [busyKeys]atomic.Int64
		for i := range g.lab.cfg.Clients {
			c := g.newClient(class, i+1)
			wg.Go(func() {
				for sleep(isWanted, time.Duration(c.rand.Int64N(int64(maxClientPause)))) == nil {
					c.makeRandomCall(ctx, i%busyKeys, &counts)
				}
			})
			if g.lab.parksSoon() {
				rare := g.newClient(class, g.lab.cfg.Clients+i+1)
				wg.Go(func() { rare.callRarely(ctx, isWanted, i) })
			}
		}
	}
	if g.lab.parksSoon() {
		wg.Go(func() { g.races.run(isWanted, g.lab) })
	}
	return func() error {
		defer abandon()
		finish()
		limit := time.AfterFunc(answerPatience, abandon)
		wg.Wait()
		if !limit.Stop() {
			return fmt.Errorf("some calls have no answer %s after the last fault: see %s", answerPatience, CallsFile)
		}
		return nil
	}
}

// results returns all calls so far, and an error if nodes have refused requests as invalid.
func (g *listClients) results() ([]history.ListCall, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	const shown = 3
	return slices.Clone(g.calls), errors.Join(g.refusals[:min(len(g.refusals), shown)]...)
}

// readAllKeys reads each key of a class that has had a call.
func (g *listClients) readAllKeys(ctx context.Context, class string) error {
	calls, _ := g.results() // the scenario reports the refusals
	c := g.newClient(class, 0)
	for _, ofKey := range history.ByKey(calls) {
		if ofKey[0].Class != class {
			continue
		}
		err := c.readFinalState(ctx, ofKey[0].Key, ofKey)
		if err == nil && g.isStored() {
			err = c.readItemsAtAllNodes(ctx, ofKey[0].Key)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readFinalState calls methodRead until it returns a list with the values of all timers in calls.
func (c *listClient) readFinalState(ctx context.Context, key string, calls []history.ListCall) error {
	ctx, cancel := context.WithTimeout(ctx, answerPatience)
	defer cancel()
	return waitUntil(ctx, answerPatience, "the final read of "+c.class+"/"+key, func() bool {
		read, _ := c.call(ctx, key, methodRead, listArgument{})
		return read.OK && !slices.ContainsFunc(calls, func(x history.ListCall) bool { return x.MustAppear && !slices.Contains(read.List, x.Value) })
	})
}

// makeRandomCall calls the busy key with the index home. counts contains the number of calls for each index.
func (c *listClient) makeRandomCall(ctx context.Context, home int, counts *[busyKeys]atomic.Int64) {
	keyAt := func(i int) string { return fmt.Sprintf("%c%d", 'a'+i, counts[i].Add(1)/callsPerKey) }
	switch pick := c.rand.IntN(10); {
	case c.isStored() && c.rand.IntN(3) == 0:
		c.peek(ctx, keyAt(home), home == busyKeys-1)
	case pick < 1 && c.isStored():
		c.readItemsAtRandomNode(ctx, keyAt(home))
	case pick < 2:
		c.read(ctx, keyAt(home))
	case pick < 3:
		c.follow(ctx, keyAt(home))
	case pick < 5 && home < busyKeys-1: // keys call only keys with a higher index, so they never wait in a circle
		c.relay(ctx, keyAt(home), keyAt(home+1+c.rand.IntN(busyKeys-1-home)))
	case pick > 7 && c.isStored():
		c.remind(ctx, keyAt(home), 0)
	case c.class == goClassName && c.rand.IntN(2) == 0:
		c.call(ctx, keyAt(home), methodPay, listArgument{Value: c.newNumber(), SleepMs: c.rand.Int64N(maxStepSleep.Milliseconds()), Fails: c.rand.IntN(5) == 0})
	default:
		c.append(ctx, keyAt(home))
	}
}

func (g *listClients) isStored() bool { return g.lab.cfg.Class == storedKind }

func (g *listClients) newNumber() int { return int(g.lastNumber.Add(1)) }

func (g *listClients) now() time.Duration { return g.lab.history.Since(time.Now()) }

func (c *listClient) read(ctx context.Context, key string) {
	c.call(ctx, key, methodRead, listArgument{})
}

// append makes a call, and reports whether it has completed.
func (c *listClient) append(ctx context.Context, key string) bool {
	call, _ := c.call(ctx, key, methodAppend, listArgument{Value: c.newNumber()})
	return call.OK
}

func (c *listClient) relay(ctx context.Context, key, to string) {
	inner, result := c.call(ctx, key, methodRelay, listArgument{Value: c.newNumber(), To: to})
	inner.Key, inner.Method, inner.Accepted, inner.List = to, relayedAppend, 0, result.Other
	inner.MustNotAppear, inner.InstanceEvidence = false, history.InstanceEvidence{} // it commits by itself, on another instance
	c.record(inner)
}

func (c *listClient) follow(ctx context.Context, key string) {
	in := listArgument{Value: c.newNumber(), Next: c.newNumber(), PauseMs: followPause.Milliseconds()}
	outer, result := c.call(ctx, key, methodFollow, in)
	inner := history.ListCall{
		Class: c.class, Key: key, Method: "append from " + methodFollow, Value: in.Next, Parent: in.Value,
		Began: outer.Began + provenPause, Ended: max(outer.Ended, outer.Began+provenPause), Error: outer.Error,
	}
	if outer.OK {
		inner.Run, inner.Accepted = result.Run, outer.Ended
		c.await(ctx, &inner, nil)
	}
	c.record(inner)
}

// remind makes a call that sets a timer. About half of these calls fail, time out or are cancelled after their changes.
func (c *listClient) remind(ctx context.Context, key string, minDelay time.Duration) {
	in := listArgument{Value: c.newNumber(), Next: c.newNumber(), PauseMs: minDelay.Milliseconds() + c.rand.Int64N(maxTimerDelay.Milliseconds())}
	switch pick := c.rand.IntN(20); {
	case pick < 1:
		in.SleepMs = 2 * remindTimeout.Milliseconds()
	case pick < 5: // the cancellation and the commit can arrive in any order
		in.SleepMs, c.cancelsCall = c.rand.Int64N(followPause.Milliseconds()), true
	case pick < 10:
		in.Fails, in.SleepMs = true, c.rand.Int64N(followPause.Milliseconds())
	}
	if c.rand.IntN(4) == 0 {
		in.Child = c.newNumber()
	}
	outer, _ := c.call(ctx, key, methodRemind, in)
	c.cancelsCall = false
	caused := history.ListCall{Class: c.class, Key: key, Method: childAppend, Value: in.Child, Parent: in.Value, Began: outer.Began, Ended: outer.Ended, Error: outer.Error}
	if in.Child != 0 {
		c.record(caused)
	}
	caused.Method, caused.Value, caused.MustAppear, caused.MustNotAppear = timerAppend, in.Next, outer.OK, outer.MustNotAppear
	c.record(caused)
}

// peek makes a shared call. If mayRelease is true, some calls release their key, so that other calls meet its closing and its next
// load. The caller allows that only for keys that call no other key, because the calls of a closing key may overtake.
func (c *listClient) peek(ctx context.Context, key string, mayRelease bool) {
	pause := func() int64 { return c.rand.Int64N(2) * c.rand.Int64N(maxPeekPause.Milliseconds()) }
	c.releasesKey = mayRelease && c.rand.IntN(3) == 0
	c.call(ctx, key, methodPeek, listArgument{PauseMs: pause(), SleepMs: pause()})
	c.releasesKey = false
}

// call calls a method, and records the call.
func (c *listClient) call(ctx context.Context, key, method string, in listArgument) (history.ListCall, listResult) {
	call := history.ListCall{Class: c.class, Key: key, Method: method, Value: in.Value, Began: c.now()}
	body, _ := json.Marshal(in) // it has only texts and numbers
	result := c.await(ctx, &call, body)
	c.record(call)
	return call, result
}

func (g *listClients) record(call history.ListCall) {
	outcome := history.Unknown
	if call.OK {
		outcome = history.OK
	}
	g.lab.history.Add(history.Event{Kind: outcome, Op: call.Class + " " + call.Method, Run: call.Run, Detail: call.Error})
	g.mu.Lock()
	defer g.mu.Unlock()
	g.calls = append(g.calls, call)
}

// callAnswer is the answer of a node; see docs/classes/call-over-http.md.
type callAnswer struct {
	RunID  string     `json:"run_id"`
	Status string     `json:"status"`
	Output listResult `json:"output"`
	Code   string     `json:"code"`
	Error  string     `json:"error"`
}

// await sends requests to random nodes until the call has ended or ctx ends, and stores the outcome in call. All
// requests have the same idempotency key. If body is nil, the call has a run already, and await only waits for it.
func (c *listClient) await(ctx context.Context, call *history.ListCall, body []byte) listResult {
	defer func() { call.Ended = c.now() }()
	idempotencyKey := strconv.Itoa(c.newNumber())
	for attempt := 0; ctx.Err() == nil; attempt++ {
		method, path := http.MethodPost, "call/"+call.Class+"/"+call.Key+"/"+call.Method
		asksForRun := body == nil
		if !asksForRun && call.Run != "" {
			asksForRun = c.rand.IntN(2) == 0 // a client that knows its run can also repeat the call
		}
		if asksForRun {
			method, path = http.MethodGet, "calls/"+call.Run
		}
		if c.cancelsCall && call.Run != "" {
			method, path = http.MethodDelete, "calls/"+call.Run
		}
		wait, timeout := requestWait, requestTimeout
		switch pick := c.rand.IntN(10); {
		case attempt == 0 && (pick < 4 || c.cancelsCall): // the early answer shows when the cluster has received the call
			wait = 0
		case attempt == 0 && pick < 5: // the client gives up while the node may be starting the run
			timeout = time.Duration(c.rand.Int64N(int64(10 * time.Millisecond)))
		}
		limited, cancel := context.WithTimeout(ctx, timeout)
		if method != http.MethodDelete {
			path += "?wait=" + wait.String()
		}
		if method == http.MethodPost && c.releasesKey {
			path += "&metadata=" + limpetv1.MetadataRelease + ":true"
		}
		status, text, err := c.send(limited, method, path, idempotencyKey, body)
		cancel()
		var answer callAnswer
		if err != nil || status == http.StatusTooManyRequests || status >= http.StatusInternalServerError {
			call.Error = fmt.Sprintf("no answer: status %d, error %v", status, err)
			_ = sleep(ctx, pollInterval)
			continue
		}
		namesRun := json.Unmarshal(text, &answer) == nil && answer.RunID != ""
		if isOtherRun := call.Run != "" && call.Run != answer.RunID; !namesRun || isOtherRun {
			call.Error = fmt.Sprintf("%s %s with the run %q got the unexpected answer %d %.300s", method, path, call.Run, status, text)
			c.mu.Lock()
			c.refusals = append(c.refusals, errors.New(call.Error))
			c.mu.Unlock()
			break
		}
		if call.Run == "" {
			call.Run, call.Accepted = answer.RunID, c.now()
		}
		switch {
		case method == http.MethodDelete: // its status doesn't show the outcome
			c.cancelsCall = false
		case status == http.StatusAccepted:
			call.Error = "no answer: the run has not ended"
		case status == http.StatusOK:
			call.OK, call.List, call.InstanceEvidence, call.Error = true, answer.Output.List, answer.Output.InstanceEvidence, ""
			return answer.Output
		default:
			call.Error = answer.Code + ": " + answer.Error
			call.MustNotAppear = c.isStored() && (answer.Status == "FAILED" || answer.Status == "CANCELLED")
			return listResult{}
		}
	}
	return listResult{}
}

// send sends one request to a random node, and returns the status and the body of the answer.
func (c *listClient) send(ctx context.Context, method, path, idempotencyKey string, body []byte) (int, []byte, error) {
	if method != http.MethodPost {
		body = nil
	}
	url := c.lab.cluster.HTTP(c.rand.IntN(len(c.lab.nodes))) + "/api/v1/" + path
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Authorization", "Bearer "+c.lab.token)
	request.Header.Set("Idempotency-Key", idempotencyKey)
	response, err := c.http.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	return response.StatusCode, text, err
}
