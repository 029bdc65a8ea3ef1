package member

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// folderTryTimeout limits one try. During an election, a node can hold a call for up to 8 s.
	folderTryTimeout = 12 * time.Second
	maxFolderPause   = time.Second
)

// FolderCalls makes the calls of a worker's disk. It repeats each call at other nodes, until one answers or the context ends.
// It logs no outages, because the worker's other calls do.
type FolderCalls struct {
	Nodes *nodes.Set
	// Headers contains the names and values of the headers that each call needs, such as the worker's incarnation.
	Headers []string
	// WorkerID returns the ID of the worker's latest registration.
	WorkerID func() string
}

// GetFolder calls Member.GetFolder for the worker.
func (c FolderCalls) GetFolder(ctx context.Context, request *limpetv1.GetFolderRequest) (*limpetv1.GetFolderResponse, error) {
	request.WorkerId = c.WorkerID()
	return callNodes(ctx, c, limpetv1.MemberClient.GetFolder, request)
}

// PutFolder calls Member.PutFolder for the worker.
func (c FolderCalls) PutFolder(ctx context.Context, request *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error) {
	request.WorkerId = c.WorkerID()
	return callNodes(ctx, c, limpetv1.MemberClient.PutFolder, request)
}

// CheckFolders calls Member.CheckFolders for the worker.
func (c FolderCalls) CheckFolders(ctx context.Context, request *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error) {
	request.WorkerId = c.WorkerID()
	return callNodes(ctx, c, limpetv1.MemberClient.CheckFolders, request)
}

func callNodes[Request, Response any](
	ctx context.Context, c FolderCalls,
	method func(limpetv1.MemberClient, context.Context, *Request, ...grpc.CallOption) (*Response, error), request *Request,
) (response *Response, _ error) {
	ctx = metadata.AppendToOutgoingContext(ctx, append([]string{limpetv1.HeaderRequestID, uuid.NewString()}, c.Headers...)...)
	var backoff nodes.Backoff
	for {
		conn, err := c.Nodes.Get()
		if err != nil {
			return nil, err
		}
		err = conn.Try(ctx, folderTryTimeout, func(ctx context.Context, to grpc.ClientConnInterface) (err error) {
			response, err = method(limpetv1.NewMemberClient(to), ctx, request)
			return err
		})
		code := status.Code(err)
		if ctx.Err() != nil || (code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.Aborted) {
			return response, err
		}
		c.Nodes.MarkFailed(conn)
		if !backoff.Wait(ctx, maxFolderPause) {
			return nil, fmt.Errorf("%w; last error: %w", context.Cause(ctx), err)
		}
	}
}
