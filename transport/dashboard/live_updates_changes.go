package dashboard

import (
	"encoding/json"
	"fmt"
	"hash/maphash"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// hashSeed is the seed for the hashes with which a stream notices that a response has changed.
var hashSeed = maphash.MakeSeed() //nolint:gochecknoglobals // it is never changed

// repeatedCallEvent is the JSON form of one event in a stream: the response to a repeated call, or its error.
type repeatedCallEvent struct {
	ID    string          `json:"id"`
	Body  json.RawMessage `json:"body,omitempty"`
	Error *errorResponse  `json:"error,omitempty"`
}

// sendChanged sends the response to a repeated call, unless it equals the last one. If only durations have changed,
// sendChanged sends the response at most once per durationSendInterval.
func (s *stream) sendChanged(q *repeatedCall, got callResult) error {
	out := repeatedCallEvent{ID: q.ID}
	if got.err == nil {
		if out.Body, got.err = encodeJSON(got.message); got.err == nil && len(out.Body) > maxResponseSize {
			got.err = input.Size("answer", len(out.Body), maxResponseSize)
		}
	}
	if got.err != nil {
		out.Body = nil
		out.Error, _ = newErrorResponse(got.err)
	}
	text, err := json.Marshal(out)
	if err != nil {
		return fmt.Errorf("encode event: %w", err)
	}
	now, whole := time.Now(), maphash.Bytes(hashSeed, text)
	if whole == q.responseHash && !q.lastSentAt.IsZero() {
		return nil
	}
	seen := whole
	if got.err == nil {
		clearDurations(got.message.ProtoReflect())
		if ageless, err := encodeJSON(got.message); err == nil {
			seen = maphash.Bytes(hashSeed, ageless)
		}
	}
	if seen == q.hashWithoutDurations && !q.lastSentAt.IsZero() && now.Sub(q.lastSentAt) < durationSendInterval {
		return nil
	}
	q.hashWithoutDurations, q.responseHash, q.lastSentAt = seen, whole, now
	return s.write("data", text)
}

// clearDurations clears the durations in a message, so that they don't count as a change. The page advances them
// itself.
func clearDurations(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case strings.HasSuffix(string(f.Name()), "_seconds"):
			m.Clear(f)
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				clearDurations(v.List().Get(i).Message())
			}
		default:
			clearDurations(v.Message())
		}
		return true
	})
}

// nodeStatus is the JSON form of the node's status, which every page shows.
type nodeStatus struct {
	Node      string `json:"node"`
	Leader    string `json:"leader"`
	Term      uint64 `json:"term"`
	Seq       uint64 `json:"seq"`
	BehindMS  int64  `json:"behindMs"`
	Quorum    bool   `json:"quorum"`
	Voters    int    `json:"voters"`
	Alive     int    `json:"alive"`
	Saturated bool   `json:"saturated"`
	OldestMS  int64  `json:"oldestWaitMs"`

	OnlyClasses bool `json:"onlyClasses"` // see [hasOnlyClasses]
}

func (d *Dashboard) nodeStatus(tenant state.TenantID) nodeStatus {
	s, v := d.cfg.Node.Standing(), d.cfg.Node.View()
	return nodeStatus{
		Node: string(d.cfg.Node.Name()), Leader: string(s.Leader), Term: s.Term, Seq: uint64(v.Seq()), BehindMS: s.Behind.Milliseconds(),
		Quorum: s.Quorum, Voters: s.Voters, Alive: s.Alive, Saturated: s.Saturated,
		OldestMS: d.cfg.OldestWait().Milliseconds(), OnlyClasses: hasOnlyClasses(v, tenant),
	}
}
