package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log"
	"math"
	"os"
	"strings"
	"sync"

	limpet "github.com/limpet-dev/limpet/client"
)

type request struct {
	ID             int             `json:"id,omitempty"`
	Op             string          `json:"op,omitempty"`
	Class          string          `json:"class"`
	Key            string          `json:"key"`
	Method         string          `json:"method"`
	Argument       json.RawMessage `json:"argument"`
	Release        bool            `json:"release,omitempty"`
	Metadata       map[string]any  `json:"metadata,omitempty"`
	IdempotencyKey string          `json:"idempotency_key,omitempty"`
	Run            string          `json:"run,omitempty"`
	Calls          []request       `json:"calls,omitempty"`
	Prefix         string          `json:"prefix,omitempty"`
	After          string          `json:"after,omitempty"`
	Start          int             `json:"start,omitempty"`
	Limit          int             `json:"limit,omitempty"`
	OrJSON         bool            `json:"or_json,omitempty"`
	LatestAttempt  bool            `json:"latest_attempt,omitempty"`
	WithCalls      bool            `json:"with_calls,omitempty"`
	Watcher        int             `json:"watcher,omitempty"`
	User           string          `json:"user,omitempty"`
	Methods        []string        `json:"methods,omitempty"`
	Watch          bool            `json:"watch,omitempty"`
	Port           string          `json:"port,omitempty"`
	Ports          []string        `json:"ports,omitempty"`

	TTL               string `json:"ttl,omitempty"`
	RequestsPerSecond int    `json:"requests_per_second,omitempty"`
	MaxArgumentBytes  int    `json:"max_argument_bytes,omitempty"`

	Classes  []string `json:"classes,omitempty"`
	Duration string   `json:"duration,omitempty"`
	Name     string   `json:"name,omitempty"`
	Count    int      `json:"count,omitempty"`
	Stored   bool     `json:"stored,omitempty"`
}

// qualify adds the namespace to the name of a class. The other libraries do this themselves.
func qualify(class string) string {
	if namespace := os.Getenv("HATCHET_CLIENT_NAMESPACE"); namespace != "" {
		return namespace + "_" + class
	}
	return class
}

func newCaller[In, Out any](c *limpet.Client, r request) *limpet.Method[In, Out] {
	return limpet.NewCaller[In, Out](c, qualify(r.Class), strings.ToLower(r.Method))
}

type startedCall struct {
	*limpet.Call[json.RawMessage]
	key string
}

type caller struct {
	client   *limpet.Client
	calls    sync.Map // run ID to startedCall
	watchers sync.Map // request ID to watcher
}

func (r request) options() []limpet.RunOption {
	options := []limpet.RunOption{limpet.WithRunMetadata(r.Metadata)}
	if r.Release {
		options = append(options, limpet.WithRunRelease())
	}
	if r.IdempotencyKey != "" {
		options = append(options, limpet.WithIdempotencyKey(r.IdempotencyKey))
	}
	return options
}

func (c *caller) method(r request) *limpet.Method[json.RawMessage, json.RawMessage] {
	return newCaller[json.RawMessage, json.RawMessage](c.client, r)
}

func (c *caller) answer(ctx context.Context, r request) (any, error) {
	found, _ := c.calls.Load(r.Run)
	call, _ := found.(startedCall)
	switch r.Op {
	case "call":
		return c.method(r).Call(ctx, r.Key, r.Argument, r.options()...)
	case "many":
		return c.many(ctx, r.Calls)
	case "reverse":
		data, err := hex.DecodeString(string(r.Argument[1 : len(r.Argument)-1]))
		out, callErr := newCaller[blob, blob](c.client, r).Call(ctx, r.Key, blob{data})
		return hex.EncodeToString(out.Data), errors.Join(err, callErr)
	case "nan":
		return newCaller[result, any](c.client, r).Call(ctx, r.Key, result{Ratio: math.NaN()})
	case "state":
		state, exists, err := limpet.ReadState[storedState](ctx, c.client, qualify(r.Class), r.Key)
		return map[bool]any{true: state}[exists], err
	case "list":
		return c.readList(ctx, r)
	case "calls":
		return c.listCalls(ctx, r)
	case "delete":
		return c.client.DeleteKey(ctx, qualify(r.Class), r.Key)
	case "keys":
		return c.client.ListKeys(ctx, qualify(r.Class), limpet.KeyRange{Prefix: r.Prefix, After: r.After, Limit: r.Limit})
	case "watch":
		return r.ID, c.watch(ctx, r)
	case "next":
		return c.watcher(r).nextUpdate()
	case "unwatch":
		c.watcher(r).close()
		return true, nil
	case "ticket":
		return c.createTicket(ctx, r)
	case "url":
		return c.client.CreateURL(ctx, qualify(r.Class), r.Key, r.Port, limpet.URLOptions{User: r.User})
	case "result":
		return call.Result(ctx)
	case "instance":
		instance, err := call.Instance(ctx)
		if instance.ID == "" {
			return nil, err
		}
		return map[string]any{"id": instance.ID, "is_new": instance.IsNew}, err
	case "cancel":
		return nil, call.Cancel(ctx)
	case "stream":
		return readChunks(ctx, call)
	}
	started, err := c.startOrAttach(ctx, r)
	if err != nil {
		return nil, err
	}
	c.calls.Store(started.RunID(), startedCall{started, r.Key})
	return started.RunID(), nil
}

func (c *caller) startOrAttach(ctx context.Context, r request) (*limpet.Call[json.RawMessage], error) {
	if r.LatestAttempt {
		return c.method(r).AttachLatest(ctx, r.Key, r.Run)
	}
	if r.Op == "attach" {
		return c.method(r).Attach(ctx, r.Key, r.Run)
	}
	return c.method(r).Start(ctx, r.Key, r.Argument, r.options()...)
}

func (c *caller) listCalls(ctx context.Context, r request) ([]any, error) {
	calls, err := c.client.ListCalls(ctx, qualify(r.Class), r.Key)
	described := []any{}
	for _, call := range calls {
		described = append(described, map[string]any{
			"run_id": call.RunID, "method": call.Method, "is_running": call.IsRunning, "user": call.User,
			"argument": call.Argument, "created": float64(call.Created.UnixMicro()) / 1e6,
		})
	}
	return described, err
}

// many starts all calls before it waits for a result. Goroutines have no order.
func (c *caller) many(ctx context.Context, requests []request) (results []json.RawMessage, err error) {
	calls := make([]*limpet.Call[json.RawMessage], len(requests))
	for i, r := range requests {
		if calls[i], err = c.method(r).Start(ctx, r.Key, r.Argument); err != nil {
			return nil, err
		}
	}
	for _, call := range calls {
		out, err := call.Result(ctx)
		if err != nil {
			return nil, err
		}
		results = append(results, out)
	}
	return results, nil
}

func readChunks(ctx context.Context, call startedCall) ([]any, error) {
	chunks := []any{}
	for chunk, err := range call.Stream(ctx) {
		if err == nil && len(chunks) == 0 {
			err = mark(call.key, "read")
		}
		if err != nil {
			return nil, err
		}
		switch {
		case chunk.Dropped:
			chunks = append(chunks, map[string]any{"dropped": true, "text": chunk.Text})
		case chunk.NewAttempt:
			chunks = append(chunks, nil)
		case chunk.JSON != "":
			chunks = append(chunks, map[string]any{"value": json.RawMessage(chunk.JSON)})
		default:
			chunks = append(chunks, chunk.Text)
		}
	}
	return chunks, nil
}

func describe(err error) map[string]string {
	if failed, ok := errors.AsType[*limpet.RunError](err); ok {
		described := map[string]string{"kind": "call", "reason": failed.Message, "code": failed.Code}
		if failed.HasCompleted {
			described["status"] = "COMPLETED"
		}
		return described
	}
	return map[string]string{"kind": "other", "reason": err.Error()}
}

func serveRequests(answer func(context.Context, request) (any, error)) error {
	answers := log.New(os.Stdout, "", 0) // it writes whole lines, one at a time
	for in := json.NewDecoder(os.Stdin); ; {
		var r request
		if err := in.Decode(&r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		go func() {
			value, err := answer(context.Background(), r)
			outcome := map[string]any{"id": r.ID, "value": value}
			if err != nil {
				outcome["error"] = describe(err)
			}
			line, err := json.Marshal(outcome)
			if err != nil {
				log.Println(err)
			}
			answers.Println(string(line))
		}()
	}
}
