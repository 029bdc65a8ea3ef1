package class

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/secret"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// MaxTicketTTL limits the life of a ticket.
const MaxTicketTTL = time.Hour

// The defaults and the other limits of a ticket.
const (
	defaultTicketTTL                                   = 10 * time.Minute
	defaultTicketRate, maxTicketRate                   = 10, 1000
	defaultTicketArgumentBytes, maxTicketArgumentBytes = 64 << 10, 1 << 20
	maxTicketMethods                                   = 32
	maxTicketUserBytes                                 = 256
)

// TicketConfig contains what a node needs to create tickets. With the zero value, it creates none.
type TicketConfig struct {
	// URL is the address at which browsers reach their port.
	URL string
	// Keys decrypt the signing key.
	Keys *secret.Keys
	Now  func() time.Time
}

// CreateTicket signs a ticket that belongs to the caller's token. It stores nothing, and doesn't need a registered class.
func CreateTicket(ctx context.Context, d *call.Cluster, cfg TicketConfig, r *limpetv1.CreateTicketRequest) (*limpetv1.CreateTicketResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err = cmp.Or(err, checkTicketRequest(r), d.Require(feature.Tickets)); err != nil {
		return nil, err
	}
	if cfg.URL == "" {
		return nil, &fsm.Refusal{
			Code: fsm.CodeConflict, Field: "setting", Got: "browser", Want: "is not set, so this node has no port for browsers and creates no tickets",
			Hint: "start all nodes with the settings browser and browser-origins",
		}
	}
	view := d.Backend.View()
	t := &auth.Ticket{
		URL: cfg.URL, Class: StoredClassName(view, tenant, r.GetSpace()), Key: r.GetKey(), User: r.GetUser(), Watch: r.GetWatch(),
		RequestsPerSecond: cmp.Or(r.GetRequestsPerSecond(), defaultTicketRate), MaxArgumentBytes: cmp.Or(r.GetMaxArgumentBytes(), defaultTicketArgumentBytes),
	}
	for _, method := range r.GetMethods() {
		if w, ok := view.Workflow(tenant, t.Class+"."+strings.ToLower(method)); ok && view.MustVersion(w.Latest).TimerOnly {
			return nil, input.Invalid("methods", method, "has the option timer_only, so no browser can call it", "leave it out of the ticket")
		}
		if method = strings.ToLower(method); !t.HasMethod(method) {
			t.Methods = append(t.Methods, method)
		}
	}
	parent, _ := auth.FromContext(ctx)
	text, ends, err := auth.NewTicket(view, cfg.Keys, parent, t, cfg.Now(), cmp.Or(time.Duration(r.GetTtlMs())*time.Millisecond, defaultTicketTTL))
	if err != nil {
		return nil, err
	}
	return &limpetv1.CreateTicketResponse{Ticket: text, Url: cfg.URL, ExpiresUnixMs: ends.UnixMilli()}, nil
}

func checkTicketRequest(r *limpetv1.CreateTicketRequest) error {
	switch ttl := r.GetTtlMs(); {
	case slices.Contains([]string{".", "..", "/"}, r.GetKey()):
		return input.Invalid("key", r.GetKey(), `must not be ".", ".." or "/", because a URL can't contain these keys`, "")
	case r.GetUser() == "":
		return input.Invalid("user", "", "must not be empty", "name the person who gets the ticket; limits apply to each user")
	case len(r.GetMethods()) == 0 && !r.GetWatch():
		return input.Invalid("methods", "", "must not be empty unless watch is true, because the ticket would allow nothing", "")
	case len(r.GetMethods()) > maxTicketMethods:
		return input.Invalid("methods", fmt.Sprintf("%d names", len(r.GetMethods())), fmt.Sprintf("must have at most %d", maxTicketMethods), "")
	case ttl != 0 && (ttl < time.Second.Milliseconds() || ttl > MaxTicketTTL.Milliseconds()):
		return input.Invalid("ttl_ms", strconv.FormatInt(ttl, 10), "must be from one second to one hour", "")
	}
	for _, method := range r.GetMethods() {
		if err := input.Name("methods", method); err != nil {
			return err
		}
		if strings.ContainsAny(method, ".*") { // with a dot, the name could reach another class
			return input.Invalid("methods", method, "must be the name of one method, without its class", "")
		}
	}
	return cmp.Or(
		CheckStoredKey(r.GetSpace(), r.GetKey()),
		input.Text("user", r.GetUser(), maxTicketUserBytes),
		input.Range("requests_per_second", r.GetRequestsPerSecond(), 0, maxTicketRate),
		input.Range("max_argument_bytes", r.GetMaxArgumentBytes(), 0, maxTicketArgumentBytes),
	)
}

// CreateTicket signs a ticket for a browser.
func (s *Service) CreateTicket(ctx context.Context, r *limpetv1.CreateTicketRequest) (*limpetv1.CreateTicketResponse, error) {
	return CreateTicket(ctx, s.Cluster, s.Tickets, r)
}
