package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/worker/workerport"
)

// The limits of the cluster for a ticket.
const (
	maxTicketUserBytes     = 256
	maxTicketTTL           = time.Hour
	maxURLTTL              = 7 * 24 * time.Hour
	maxTicketRate          = 1000
	maxTicketArgumentBytes = 1 << 20
)

// AnyMethod is a [Method] with any types of its argument and its result.
type AnyMethod interface {
	names() (class, method string, problem error)
}

func (m *Method[In, Out]) names() (class, method string, problem error) {
	if m == nil {
		return "", "", errNilMethod
	}
	return m.class, m.name, m.problem
}

var errNilMethod = errors.New("the method is nil: must be a result of NewMethod or NewCaller")

// TicketOptions describes the rights of a ticket. It needs User, and a method, a port or Watch.
type TicketOptions struct {
	// User is the user's name or ID, with 1 to 256 bytes. Methods read it with [User].
	User string
	// Methods contains up to 32 methods of the class. The user can call them, and see their text.
	Methods []AnyMethod
	// Watch lets the user watch the key. The class must be stored.
	Watch bool
	// Ports contains up to 8 names of the class's ports, which the user can reach under /api/v1/port/; see [Port].
	Ports []string
	// TTL is the life of the ticket, from one second to one hour. The default is 10 minutes. A ticket never outlives the
	// client's token.
	TTL time.Duration
	// RequestsPerSecond limits the user's requests about the key at each node, up to 1000. The default is 10.
	RequestsPerSecond int
	// MaxArgumentBytes limits the size of an argument, up to 1 MiB. The default is 64 KiB.
	MaxArgumentBytes int
}

// CreateTicket returns a ticket with which a browser can reach one key at the cluster's port for browsers. The ticket contains
// the address of this port. The cluster stores nothing, and refuses if it has no such port.
func (c *Client) CreateTicket(ctx context.Context, class, key string, o TicketOptions) (string, error) {
	request, err := o.request(class, key)
	if err != nil {
		return "", fmt.Errorf("limpet: create a ticket: %w", err)
	}
	var res *limpetv1.CreateTicketResponse
	err = c.call(ctx, "create a ticket", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewMemberClient(conn).CreateTicket(ctx, request)
		return err
	})
	return res.GetTicket(), explainOldNode(err)
}

func (o TicketOptions) request(class, key string) (*limpetv1.CreateTicketRequest, error) {
	problems := []error{
		checkName("the name of the class", class), checkKey(key), checkOption("TTL", o.TTL, time.Second, maxTicketTTL),
		checkOption("RequestsPerSecond", o.RequestsPerSecond, 1, maxTicketRate), checkOption("MaxArgumentBytes", o.MaxArgumentBytes, 1, maxTicketArgumentBytes),
		checkUser(o.User),
	}
	if len(o.Ports) > limpetv1.MaxPorts {
		problems = append(problems, fmt.Errorf("the option Ports has %d names: the limit is %d", len(o.Ports), limpetv1.MaxPorts))
	}
	for i, name := range o.Ports {
		if err := workerport.CheckName(name); err != nil {
			problems = append(problems, fmt.Errorf("item %d of Ports: %w", i, err))
		}
	}
	if len(o.Methods) == 0 && len(o.Ports) == 0 && !o.Watch {
		problems = append(problems, errors.New("the ticket would allow nothing: set Methods, Ports or Watch"))
	}
	request := &limpetv1.CreateTicketRequest{
		Space: class, Key: key, User: o.User, Watch: o.Watch, Ports: o.Ports, TtlMs: o.TTL.Milliseconds(),
		RequestsPerSecond: int32(o.RequestsPerSecond), MaxArgumentBytes: int32(o.MaxArgumentBytes),
	}
	for i, m := range o.Methods {
		owner, name, err := "", "", errNilMethod
		if m != nil {
			owner, name, err = m.names()
		}
		if err == nil && owner != class {
			err = fmt.Errorf("the method is %s.%s: must be a method of the class %s", owner, name, class)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("item %d of Methods: %w", i, err))
		}
		request.Methods = append(request.Methods, name)
	}
	return request, errors.Join(problems...)
}

func checkUser(user string) error {
	if user == "" || input.Text("User", user, maxTicketUserBytes) != nil {
		return fmt.Errorf("the option User is %.300q: must be a text of 1 to %d bytes without NUL", user, maxTicketUserBytes)
	}
	return nil
}

// URLOptions describes the URL of a port. It needs User.
type URLOptions struct {
	// User is the user's name or ID, with 1 to 256 bytes. The server gets it in the header Limpet-User.
	User string
	// TTL is the life of the URL and of its connections, from one second to 7 days. The default is 12 hours. A URL never outlives
	// the client's token.
	TTL time.Duration
}

// CreateURL returns the address at which a browser opens one [Port] of a key as a page, with an origin of its own. The address
// contains a ticket, so anybody who has it can use this port. The cluster stores nothing and loads nothing, and refuses unless it
// has the setting port-domain.
func (c *Client) CreateURL(ctx context.Context, class, key, port string, o URLOptions) (string, error) {
	err := errors.Join(
		checkName("the name of the class", class), checkKey(key), workerport.CheckName(port),
		checkUser(o.User), checkOption("TTL", o.TTL, time.Second, maxURLTTL),
	)
	if err != nil {
		return "", fmt.Errorf("limpet: create a URL: %w", err)
	}
	request := &limpetv1.CreateUrlRequest{Space: class, Key: key, Port: port, User: o.User, TtlMs: o.TTL.Milliseconds()}
	var res *limpetv1.CreateUrlResponse
	err = c.call(ctx, "create a URL", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewMemberClient(conn).CreateUrl(ctx, request)
		return err
	})
	return res.GetUrl(), explainOldNode(err)
}

// User returns the user in the ticket that has started the call to which ctx belongs, in a method or hook of any class. It
// returns "" for a call without a ticket. Children and timers don't inherit the user.
func User(ctx context.Context) (user string) {
	if task, ok := ctx.Value(taskContextKey{}).(*taskContext); ok {
		_ = json.Unmarshal(task.Metadata()[limpetv1.MetadataPinUser], &user) // empty if the entry is missing
	}
	return user
}
