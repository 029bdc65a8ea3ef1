package grpcserver

import (
	"context"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/transport/auth"
)

// tokenCheckInterval is how often the tokens of open streams are checked.
const tokenCheckInterval = time.Second

// tokenStreams stores the contexts of open streams and of calls that may wait for a long time, by token. A stream can
// be open for days. When its token becomes invalid, the stream ends.
type tokenStreams struct {
	checkToken func(*auth.Claims) error

	mu      sync.Mutex
	byToken map[credentialID]*credential
}

// credentialID identifies a token or a dashboard session. All sessions that were created with a token have the id of
// the token, but they can have different signing keys and expiry times.
type credentialID struct {
	token, key, tokenKey string
	expiresAt            int64
}

// credential is a token or session with its open streams.
type credential struct {
	claims  *auth.Claims
	streams map[*context.CancelCauseFunc]struct{}
}

// begin returns the context for a stream, which is cancelled when the token becomes invalid. The caller must call end
// when the stream has ended.
func (s *tokenStreams) begin(ctx context.Context, c *auth.Claims) (within context.Context, end func()) {
	within, cancel := context.WithCancelCause(ctx)
	by := credentialID{c.TokenID, c.KeyID, c.TokenKeyID, c.Expires.UnixNano()}
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.byToken[by]
	if h == nil {
		h = &credential{claims: c, streams: map[*context.CancelCauseFunc]struct{}{}}
		s.byToken[by] = h
	}
	h.streams[&cancel] = struct{}{}
	return within, func() {
		cancel(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		if delete(h.streams, &cancel); len(h.streams) == 0 && s.byToken[by] == h {
			delete(s.byToken, by)
		}
	}
}

// endStreamsOfInvalidTokens ends the streams whose tokens have become invalid.
func (s *tokenStreams) endStreamsOfInvalidTokens() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.byToken {
		if err := s.checkToken(h.claims); err != nil {
			for cancel := range h.streams {
				(*cancel)(err)
			}
		}
	}
}

// run checks the tokens of all open streams regularly until done is closed.
func (s *tokenStreams) run(done <-chan struct{}) {
	tick := time.NewTicker(tokenCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
			s.endStreamsOfInvalidTokens()
		}
	}
}
