package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/input"
)

// The limits of the cluster for a ticket.
const (
	maxTicketUserBytes     = 256
	maxTicketTTL           = time.Hour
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

// TicketOptions describes the rights of a ticket. It needs User, and a method or Watch.
type TicketOptions struct {
	// User is the user's name or ID, with 1 to 256 bytes. Methods read it with [User].
	User string
	// Methods contains up to 32 methods of the class. The user can call them, and see their text.
	Methods []AnyMethod
	// Watch lets the user watch the key. The class must be stored.
	Watch bool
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
	return res.GetTicket(), explainOldCluster(err)
}

func (o TicketOptions) request(class, key string) (*limpetv1.CreateTicketRequest, error) {
	problems := []error{
		checkName("the name of the class", class), checkKey(key), checkOption("TTL", o.TTL, time.Second, maxTicketTTL),
		checkOption("RequestsPerSecond", o.RequestsPerSecond, 1, maxTicketRate), checkOption("MaxArgumentBytes", o.MaxArgumentBytes, 1, maxTicketArgumentBytes),
	}
	if o.User == "" || input.Text("User", o.User, maxTicketUserBytes) != nil {
		problems = append(problems, fmt.Errorf("the option User is %.300q: must be a text of 1 to %d bytes without NUL", o.User, maxTicketUserBytes))
	}
	if len(o.Methods) == 0 && !o.Watch {
		problems = append(problems, errors.New("the ticket would allow nothing: set Methods or Watch"))
	}
	request := &limpetv1.CreateTicketRequest{
		Space: class, Key: key, User: o.User, Watch: o.Watch, TtlMs: o.TTL.Milliseconds(),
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

// User returns the user in the ticket that has started the call to which ctx belongs, in a method or hook of any class. It
// returns "" for a call without a ticket. Children and timers don't inherit the user.
func User(ctx context.Context) (user string) {
	if task, ok := ctx.Value(taskContextKey{}).(*taskContext); ok {
		_ = json.Unmarshal(task.Metadata()[limpetv1.MetadataPinUser], &user) // empty if the entry is missing
	}
	return user
}
