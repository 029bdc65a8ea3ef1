package gossipnet

import (
	"errors"
	"net/netip"
	"sync"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

// Limits for the data of messages, for all streams together and for the streams of one site. A site is the part of an
// address that a caller can't easily change; see [netlimit.Site]. Data counts as long as its stream is open, because
// memberlist makes up to four copies of it.
const (
	maxBytes     = 32 << 20
	maxSiteBytes = 8 << 20
	// maxMessage limits one message. It is enough for the states of 16,000 members.
	maxMessage = 8 << 20
)

var errTooMuchData = errors.New("too much data at once, in total or from this address")

// streamLimiter limits the streams and the memory for their messages. If there is too much, it closes streams of the
// site that uses the most. A node can therefore still connect while others try to use up all room. It makes no
// difference whether a stream has a valid key, because anyone with a token can get one.
type streamLimiter struct {
	mu      sync.Mutex
	limit   int                                           // limit for incoming streams
	streams netlimit.ConnsByOrigin[netip.Prefix, *stream] // incoming streams
	memory  *fairshare.Pool                               // size of the data of all streams
	evicted []*stream                                     // streams that the current call of reserve has to remove
	bytes   map[netip.Prefix]int                          // size of the data by site
}

// addStream adds a new stream. If there are too many, it removes another one and returns it. The caller must close that
// stream.
func (r *streamLimiter) addStream(s *stream) (out *stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out, full := r.streams.MakeRoom(r.limit)
	if full {
		r.forgetStream(out)
	}
	r.streams.Add(s.site, s)
	return out
}

// reserve counts more message data of a stream. It returns the streams that were removed to make room, which the caller
// must close, and reports whether the stream may continue.
func (r *streamLimiter) reserve(s *stream, bytes int) (out []*stream, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.removed || r.bytes[s.site]+bytes > maxSiteBytes {
		return nil, false
	}
	if s.memory == nil {
		s.memory = r.memory.Join(func(int) { r.evicted = append(r.evicted, s) }, fairshare.Group{Key: s.site})
	}
	s.reserved += bytes
	r.bytes[s.site] += bytes
	ok = s.memory.Take(bytes)
	for _, other := range r.evicted {
		if r.forgetStream(other); other != s {
			out = append(out, other)
		}
	}
	r.evicted = nil
	return out, ok
}

func (r *streamLimiter) removeStream(s *stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetStream(s)
}

func (r *streamLimiter) forgetStream(s *stream) {
	if s.removed {
		return
	}
	s.removed = true
	r.streams.Remove(s.site, s)
	if s.memory != nil {
		s.memory.Leave()
	}
	if r.bytes[s.site] -= s.reserved; r.bytes[s.site] == 0 {
		delete(r.bytes, s.site)
	}
}
