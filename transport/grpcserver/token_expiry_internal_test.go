package grpcserver

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/transport/auth"
)

// All dashboard sessions that were created with a token have the token's id. But each session ends at its own time, or
// when its signing key or its token becomes invalid.
func TestOnlyStreamsOfInvalidTokensEnd(t *testing.T) {
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	over := auth.Claims{TokenID: "a", KeyID: "k", TokenKeyID: "k", Expires: now}
	lives := map[string]*auth.Claims{
		"another token":             {TokenID: "b", KeyID: "k", TokenKeyID: "k", Expires: now},
		"signed by another key":     {TokenID: "a", KeyID: "l", TokenKeyID: "k", Expires: now},
		"of a token of another key": {TokenID: "a", KeyID: "k", TokenKeyID: "l", Expires: now},
		"that ends later":           {TokenID: "a", KeyID: "k", TokenKeyID: "k", Expires: now.Add(1)},
	}
	for name, other := range lives {
		t.Run(name, func(t *testing.T) {
			why := errors.New("it is over")
			s := &tokenStreams{byToken: map[credentialID]*credential{}, checkToken: func(c *auth.Claims) error {
				if *c == over {
					return why
				}
				return nil
			}}
			kept, end := s.begin(t.Context(), other)
			defer end()
			_, first := s.begin(t.Context(), &over)
			var ended []context.Context
			for range 3 {
				ctx, end := s.begin(t.Context(), &over)
				defer end()
				ended = append(ended, ctx)
			}
			first() // end one of the streams; the others of the session must still be checked
			s.endStreamsOfInvalidTokens()
			for i, ctx := range ended {
				if context.Cause(ctx) != why { //nolint:errorlint // the cause must be this error, and not only wrap it
					t.Errorf("stream %d: got cause %v, want the error of the token check", i, context.Cause(ctx))
				}
			}
			if err := kept.Err(); err != nil {
				t.Errorf("the stream of a valid session has ended: %s", name)
			}
		})
	}
}
