package limpet

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
)

// Push sends an event to the cluster. It starts the workflows that have the key in [WithEvents],
// and continues the tasks that wait for the event. The payload must encode to a JSON object.
func (c *Client) Push(ctx context.Context, key string, payload any) error {
	return c.PushWith(ctx, key, payload)
}

// PushWith is like Push, with options such as [WithScope].
func (c *Client) PushWith(ctx context.Context, key string, payload any, opts ...PushOption) error {
	if key == "" { // nodes drop such an event without an error if it comes through an agent
		return status.Error(codes.InvalidArgument, "limpet: push event: the key must not be empty")
	}
	raw, err := encodeObject("payload", payload)
	if err != nil {
		return fmt.Errorf("limpet: push event %q: %w", key, err)
	}
	r := &compat.PushEventRequest{Key: key, Payload: raw}
	for _, o := range opts {
		o.push(r)
	}
	return c.call(ctx, fmt.Sprintf("push event %q", key), func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewEventsServiceClient(warningConn{conn, c}).Push(ctx, r)
		return err
	})
}
