package limpet

import (
	"context"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// maxLoggedWarnings limits how many different warnings a client remembers.
const maxLoggedWarnings = 100

// loggedWarnings contains the latest warnings of nodes that a client has logged. A program repeats its mistake in each
// call, so the client logs each text only once.
type loggedWarnings struct {
	mu    sync.Mutex
	texts []string
}

// isNew records a warning, and reports whether it was unknown.
func (l *loggedWarnings) isNew(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(l.texts, text) {
		return false
	}
	l.texts = append(l.texts[max(0, len(l.texts)+1-maxLoggedWarnings):], text)
	return true
}

// warningConn is a connection that logs the warnings in the answers of a node. They describe parts of a request that
// have no effect.
type warningConn struct {
	grpc.ClientConnInterface
	client *Client
}

// Invoke implements [grpc.ClientConnInterface].
func (c warningConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	var header metadata.MD
	err := c.ClientConnInterface.Invoke(ctx, method, args, reply, append(slices.Clip(opts), grpc.Header(&header))...)
	for _, text := range header.Get(limpetv1.HeaderWarning) {
		if c.client.warnings.isNew(text) {
			c.client.cfg.warningLogger().Warn("limpet: " + text)
		}
	}
	return err
}
