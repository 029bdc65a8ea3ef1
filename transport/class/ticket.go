package class

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/net/weborigin"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// The longest lives of tickets. The record of a deleted key must last longer; see fsm/class_deletion.go.
const (
	MaxTicketTTL = time.Hour
	// MaxURLTTL is longer, because a page of a port can't renew the ticket of its URL.
	MaxURLTTL = 7 * 24 * time.Hour
)

// URLTicketParameter is the parameter of a page's URL that contains the ticket.
const URLTicketParameter = "limpet-ticket"

// The defaults and the other limits of a ticket.
const (
	defaultTicketTTL                                   = 10 * time.Minute
	defaultURLTTL                                      = 12 * time.Hour
	defaultTicketRate, maxTicketRate                   = 10, 1000
	defaultTicketArgumentBytes, maxTicketArgumentBytes = 64 << 10, 1 << 20
	maxTicketMethods                                   = 32
	maxTicketUserBytes                                 = 256
	// maxURLTicketBytes leaves room for a name in the 4,096 bytes that browsers store of a cookie.
	maxURLTicketBytes = 4000
)

var portNamePattern = regexp.MustCompile(`^\w{1,32}$`)

// TicketConfig contains what a node needs to create tickets. With the zero value, it creates none.
type TicketConfig struct {
	// URL is the address at which browsers reach their port.
	URL string
	// PortDomain is empty if ports have no host names.
	PortDomain weborigin.PortDomain
	// Keys decrypt the signing key.
	Keys *secret.Keys
	Now  func() time.Time
}

// PageOrigin returns the origin of the port with the given label. It has the scheme and the TCP port of cfg.URL.
func (cfg TicketConfig) PageOrigin(label string) string {
	u, err := url.Parse(cfg.URL)
	if err != nil { // the node has checked the setting
		return ""
	}
	origin := u.Scheme + "://" + label + "." + string(cfg.PortDomain)
	if port := u.Port(); port != "" && u.Scheme+port != "http80" && u.Scheme+port != "https443" { // browsers leave these ports out
		origin += ":" + port
	}
	return origin
}

// CreateTicket signs a ticket that belongs to the caller's token. It stores nothing, and doesn't need a registered class.
func CreateTicket(ctx context.Context, d *call.Cluster, cfg TicketConfig, r *limpetv1.CreateTicketRequest) (*limpetv1.CreateTicketResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err = cmp.Or(err, checkTicketRequest(r), d.Require(feature.Tickets)); err != nil {
		return nil, err
	}
	if len(r.GetPorts()) > 0 {
		if err := d.Require(feature.Ports); err != nil {
			return nil, err
		}
	}
	if cfg.URL == "" {
		return nil, &fsm.Refusal{
			Code: fsm.CodeConflict, Field: "setting", Got: "browser", Want: "is not set, so this node has no port for browsers and creates no tickets",
			Hint: "start all nodes with the settings browser and browser-origins",
		}
	}
	if err := d.WaitUpToDate(ctx); err != nil { // otherwise, a deletion before this call could end the ticket
		return nil, err
	}
	view := d.Backend.View()
	t := &auth.Ticket{
		URL: cfg.URL, Class: StoredClassName(view, tenant, r.GetSpace()), Key: r.GetKey(), User: r.GetUser(), Watch: r.GetWatch(),
		RequestsPerSecond: cmp.Or(r.GetRequestsPerSecond(), defaultTicketRate), MaxArgumentBytes: cmp.Or(r.GetMaxArgumentBytes(), defaultTicketArgumentBytes),
		Ports: slices.Compact(slices.Sorted(slices.Values(r.GetPorts()))),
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
		return checkUser("")
	case len(r.GetMethods()) == 0 && !r.GetWatch() && len(r.GetPorts()) == 0:
		return input.Invalid("methods", "", "must not be empty unless watch is true or ports are given, because the ticket would allow nothing", "")
	case len(r.GetPorts()) > limpetv1.MaxPorts:
		return input.Invalid("ports", fmt.Sprintf("%d names", len(r.GetPorts())), fmt.Sprintf("must have at most %d", limpetv1.MaxPorts), "")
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
	for _, port := range r.GetPorts() {
		if err := checkPortName("ports", port); err != nil {
			return err
		}
	}
	return cmp.Or(
		CheckStoredKey(r.GetSpace(), r.GetKey()),
		checkUser(r.GetUser()),
		input.Range("requests_per_second", r.GetRequestsPerSecond(), 0, maxTicketRate),
		input.Range("max_argument_bytes", r.GetMaxArgumentBytes(), 0, maxTicketArgumentBytes),
	)
}

func checkUser(user string) error {
	if user == "" {
		return input.Invalid("user", "", "must not be empty", "name the person who gets the ticket; limits apply to each user")
	}
	return input.Text("user", user, maxTicketUserBytes)
}

func checkPortName(field, name string) error {
	if !portNamePattern.MatchString(name) {
		return input.Invalid(field, name, "must be the name of a port, with 1 to 32 ASCII letters, digits and underscores", "")
	}
	return nil
}

// CreateURL returns the address of a port's own host, with a ticket that opens only this host. Like [CreateTicket], it stores nothing,
// and doesn't need a registered class.
func CreateURL(ctx context.Context, d *call.Cluster, cfg TicketConfig, r *limpetv1.CreateUrlRequest) (*limpetv1.CreateUrlResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err = cmp.Or(err, checkURLRequest(r), d.Require(feature.Ports)); err != nil {
		return nil, err
	}
	if cfg.URL == "" || cfg.PortDomain == "" {
		return nil, &fsm.Refusal{
			Code: fsm.CodeConflict, Field: "setting", Got: "port-domain", Want: "is not set, so ports have no host names and this node creates no URLs",
			Hint: "start all nodes with the settings browser, browser-url and port-domain",
		}
	}
	if err := d.WaitUpToDate(ctx); err != nil { // otherwise, a deletion before this call could end the ticket
		return nil, err
	}
	view := d.Backend.View()
	t := &auth.Ticket{Class: StoredClassName(view, tenant, r.GetSpace()), Key: r.GetKey(), User: r.GetUser(), Page: r.GetPort()}
	t.URL = cfg.PageOrigin(weborigin.PortLabel(string(tenant), t.Class, t.Key, t.Page))
	parent, _ := auth.FromContext(ctx)
	text, ends, err := auth.NewTicket(view, cfg.Keys, parent, t, cfg.Now(), cmp.Or(time.Duration(r.GetTtlMs())*time.Millisecond, defaultURLTTL))
	if err != nil {
		return nil, err
	}
	if len(text) > maxURLTicketBytes {
		return nil, input.Invalid("ticket", fmt.Sprintf("%d bytes", len(text)), fmt.Sprintf("must have at most %d bytes", maxURLTicketBytes), "use a shorter key or user")
	}
	return &limpetv1.CreateUrlResponse{Url: t.URL + "/?" + URLTicketParameter + "=" + text, ExpiresUnixMs: ends.UnixMilli()}, nil
}

func checkURLRequest(r *limpetv1.CreateUrlRequest) error {
	if ttl := r.GetTtlMs(); ttl != 0 && (ttl < time.Second.Milliseconds() || ttl > MaxURLTTL.Milliseconds()) {
		return input.Invalid("ttl_ms", strconv.FormatInt(ttl, 10), "must be from one second to seven days", "")
	}
	return cmp.Or(CheckStoredKey(r.GetSpace(), r.GetKey()), checkPortName("port", r.GetPort()), checkUser(r.GetUser()))
}

// CreateUrl returns the address at which a browser opens a port as a page.
func (s *Service) CreateUrl(ctx context.Context, r *limpetv1.CreateUrlRequest) (*limpetv1.CreateUrlResponse, error) {
	return CreateURL(ctx, s.Cluster, s.Tickets, r)
}

// CreateTicket signs a ticket for a browser.
func (s *Service) CreateTicket(ctx context.Context, r *limpetv1.CreateTicketRequest) (*limpetv1.CreateTicketResponse, error) {
	return CreateTicket(ctx, s.Cluster, s.Tickets, r)
}
