package main

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"

	limpet "github.com/limpet-dev/limpet/client"
)

type watcher struct {
	next  func() (limpet.Update, error, bool)
	close func()
}

func (c *caller) watch(ctx context.Context, r request) error {
	updates, err := c.client.Watch(ctx, qualify(r.Class), r.Key, limpet.WatchOptions{After: r.After, Calls: r.WithCalls})
	if err != nil {
		return err
	}
	next, stop := iter.Pull2(updates)
	c.watchers.Store(r.ID, watcher{next, stop})
	return nil
}

func (c *caller) watcher(r request) watcher {
	found, _ := c.watchers.Load(r.Watcher)
	w, _ := found.(watcher)
	return w
}

func (w watcher) nextUpdate() (map[string]any, error) {
	u, err, _ := w.next()
	return map[string]any{
		"kind": u.Kind, "value": json.RawMessage(cmp.Or(u.JSON, "null")), "cursor": u.Cursor,
		"run_id": u.RunID, "method": u.Method, "text": u.Text, "missing": u.Missing, "status": u.Status, "dropped": u.Dropped,
	}, err
}

func (c *caller) createTicket(ctx context.Context, r request) (string, error) {
	ttl, err := parseDuration(cmp.Or(r.TTL, "0s"))
	if err != nil {
		return "", err
	}
	options := limpet.TicketOptions{User: r.User, Watch: r.Watch, Ports: r.Ports, TTL: ttl, RequestsPerSecond: r.RequestsPerSecond, MaxArgumentBytes: r.MaxArgumentBytes}
	for _, name := range r.Methods {
		options.Methods = append(options.Methods, c.method(request{Class: r.Class, Method: name}))
	}
	return c.client.CreateTicket(ctx, qualify(r.Class), r.Key, options)
}
