package rpc

import (
	"context"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
)

// WatchKey sends the events of a key until the caller leaves.
func (m *memberService) WatchKey(r *limpetv1.WatchKeyRequest, stream grpc.ServerStreamingServer[limpetv1.WatchKeyResponse]) error {
	claims, _ := auth.FromContext(stream.Context()) // the method needs a token
	watcher, err := m.watchers.Open(stream.Context(), claims, class.Request{
		Class: r.GetSpace(), Key: r.GetKey(), After: r.GetAfter(), AfterField: "after", WithCalls: r.GetWithCalls(), WithText: r.GetWithCalls(),
	})
	if err != nil {
		return err
	}
	return watcher.Run(stream.Context(), func(items []class.Item) error {
		out := &limpetv1.WatchKeyResponse{Items: make([]*limpetv1.WatchItem, len(items))}
		for i := range items {
			x := &items[i]
			out.Items[i] = &limpetv1.WatchItem{
				Kind: x.Kind, Cursor: x.Cursor, Value: string(x.Value), Text: string(x.Text),
				RunId: string(x.Run), Method: x.Method, Missing: x.Missing, Status: x.Status,
			}
		}
		return stream.Send(out)
	})
}

// CreateTicket signs a ticket for a browser.
func (m *memberService) CreateTicket(ctx context.Context, r *limpetv1.CreateTicketRequest) (*limpetv1.CreateTicketResponse, error) {
	return class.CreateTicket(ctx, m.cluster, m.cfg.Tickets, r)
}
