package rest

import (
	"net/http"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/class"
)

type ticketRequest struct {
	Class             string   `json:"class"`
	Key               string   `json:"key"`
	User              string   `json:"user"`
	Methods           []string `json:"methods"`
	Watch             bool     `json:"watch"`
	TTL               string   `json:"ttl"`
	RequestsPerSecond int32    `json:"requests_per_second"`
	MaxArgumentBytes  int32    `json:"max_argument_bytes"`
}

type ticketAnswer struct {
	Ticket  string    `json:"ticket"`
	URL     string    `json:"url"`
	Expires time.Time `json:"expires_at"`
}

func (s *server) createTicket(r *http.Request, _ state.TenantID) (any, error) {
	var in ticketRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	req := &limpetv1.CreateTicketRequest{
		Space: in.Class, Key: in.Key, User: in.User, Methods: in.Methods, Watch: in.Watch,
		RequestsPerSecond: in.RequestsPerSecond, MaxArgumentBytes: in.MaxArgumentBytes,
	}
	if in.TTL != "" {
		ttl, err := input.Duration("ttl", in.TTL)
		if err != nil {
			return nil, err
		}
		if ttl < time.Second || ttl > class.MaxTicketTTL {
			return nil, input.Invalid("ttl", in.TTL, "must be from 1s to 1h", "")
		}
		req.TtlMs = ttl.Milliseconds()
	}
	t, err := class.CreateTicket(r.Context(), s.calls, s.Tickets, req)
	if err != nil {
		return nil, err
	}
	return ticketAnswer{t.GetTicket(), t.GetUrl(), time.UnixMilli(t.GetExpiresUnixMs()).UTC()}, nil
}
