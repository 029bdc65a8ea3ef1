package sim

import (
	"time"

	"google.golang.org/grpc"
)

// openStream is an open gRPC stream between an SDK and a node.
type openStream struct {
	kind string
	node string
}

// trackStream adds a stream to the open streams of the SDK. It returns the node at the other end, and a function that
// removes the stream again.
func (s *sdk) trackStream(stream grpc.ClientStream, kind string) (node string, forget func()) {
	o := &openStream{kind, s.nodeOf(stream)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams[o] = true
	return o.node, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.streams, o)
	}
}

// reachableStreams returns the open streams to a node, if data can flow in both directions now. Otherwise, it returns
// none.
func (s *sdk) reachableStreams(node string) []*openStream {
	reachable := s.endpoint.CanReach(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*openStream
	for o := range s.streams {
		if reachable && o.node == node {
			out = append(out, o)
		}
	}
	return out
}

// setIsolated records whether a node has lost contact to the cluster. An isolated node must end the streams of SDKs,
// because it can't send them new data. So setIsolated also starts a check that reports streams that stay open.
func (w *world) setIsolated(p *nodeProcess, on bool) {
	w.mu.Lock()
	p.isolated = on
	w.mu.Unlock()
	if on && w.plan.usesSDKs() {
		w.background.Go(func() { w.checkStreamsEnd(p) })
	}
}

func (w *world) checkStreamsEnd(p *nodeProcess) {
	const every, limit = 250 * time.Millisecond, 4
	seen := map[*openStream]int{}
	for sleep(p.ctx, every) == nil {
		w.mu.Lock()
		isolated, sdks := p.isolated, w.sdks
		w.mu.Unlock()
		if !isolated {
			return
		}
		now := map[*openStream]int{}
		for _, s := range sdks {
			for _, o := range s.reachableStreams(p.name) {
				if now[o] = seen[o] + 1; now[o] == limit {
					w.fail("%s has had a stream (%s) at %s for %v that is isolated", s.host, o.kind, p.name, limit*every)
				}
			}
		}
		seen = now
	}
}
