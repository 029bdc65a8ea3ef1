package limpettest

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
)

// This file has the ports of the fake cluster. The worker uses the same code as in production. Tests connect to the servers directly,
// so the tunnel only asks for their numbers, and starts their processes again.

func (s memberService) OpenTunnel(stream grpc.BidiStreamingServer[limpetv1.TunnelData, limpetv1.TunnelData]) error {
	first, err := stream.Recv()
	if err == nil {
		err = stream.Send(&limpetv1.TunnelData{Node: "limpettest"})
	}
	if err != nil {
		return err
	}
	session, err := tunnel.NewOpener(tunnel.NewConn(stream, nil))
	if err != nil {
		return err
	}
	s.update(func() { s.tunnels[first.GetWorkerId()] = session })
	<-session.Done()
	return nil
}

// runHeader names the run whose method or hook sends a request.
const runHeader = "limpettest-run"

func nameRunInRequests(ctx context.Context, task limpet.TaskInfo, next func(context.Context) error) error {
	return next(metadata.AppendToOutgoingContext(ctx, runHeader, task.RunID))
}

// maxLoads limits the loads for one URL, because a server can end after each of them.
const maxLoads = 3

// CreateUrl returns the server's own address. No request passes a node, so CreateUrl plays one: it loads the key, starts an ended
// process again, and waits until it listens. The key's own code gets the address at once, because a load would wait for that code.
func (s memberService) CreateUrl(ctx context.Context, request *limpetv1.CreateUrlRequest) (*limpetv1.CreateUrlResponse, error) {
	key := keyName{request.GetSpace(), request.GetKey()}
	if !s.read(func() bool { return s.workflows[key.space+"."+limpetv1.LoadMethod] != nil }) {
		return nil, status.Errorf(codes.NotFound, "limpettest: the worker has no class %q with a Port", key.space)
	}
	isInsideKey := slices.ContainsFunc(metadata.ValueFromIncomingContext(ctx, runHeader), func(id string) bool {
		return s.read(func() bool { return s.runs[id] != nil && s.runs[id].key == key })
	})
	for loads := 0; ; loads++ {
		number, err := s.findServer(ctx, key, request.GetPort(), !isInsideKey)
		switch {
		case err != nil:
			return nil, err
		case number != 0:
			return &limpetv1.CreateUrlResponse{Url: fmt.Sprintf("http://127.0.0.1:%d/", number)}, nil
		case loads == maxLoads:
			return nil, status.Errorf(codes.FailedPrecondition, "limpettest: the key has lost its instance or its server after each of %d loads", maxLoads)
		}
		if err := s.loadKey(ctx, key); err != nil {
			return nil, err
		}
	}
}

// findServer returns the number of a port, or 0 if the key needs a load.
func (n *node) findServer(ctx context.Context, key keyName, name string, mustListen bool) (int32, error) {
	answer, err := n.askWorker(ctx, key, "")
	ports := answer.GetPorts()
	if len(ports) == 0 {
		return 0, err
	}
	var names []string
	for _, port := range ports {
		names = append(names, port.GetName())
	}
	i := slices.Index(names, name)
	if i < 0 {
		return 0, status.Errorf(codes.NotFound, "limpettest: the class %q has no port %q: its ports are %q", key.space, name, names)
	}
	if !mustListen {
		return ports[i].GetNumber(), nil
	}
	if ports[i].GetProcess() != limpetv1.PortStatus_PROCESS_NONE {
		answer, err = n.askWorker(ctx, key, name)
	}
	if answer.GetOutcome() == limpetv1.PortAnswer_FAILED {
		return 0, status.Errorf(codes.FailedPrecondition, "limpettest: %s", answer.GetError())
	}
	if err != nil || answer.GetOutcome() == limpetv1.PortAnswer_NO_INSTANCE {
		return 0, err
	}
	return ports[i].GetNumber(), nil
}

// askWorker sends the request of a node for a port of the key's instance, or for the status of all ports if port is empty.
func (n *node) askWorker(ctx context.Context, key keyName, port string) (*limpetv1.PortAnswer, error) {
	request := &limpetv1.PortRequest{Space: key.space, Key: key.key, Port: port}
	var session *tunnel.Session
	err := n.await(ctx, func() bool {
		request.WorkerId, request.Fence = strconv.Itoa(n.process), n.fences[key]
		session = n.tunnels[request.GetWorkerId()]
		return session != nil
	})
	if err != nil {
		return nil, err
	}
	stream, answer, err := session.Open(ctx, request)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "limpettest: %v", err) // the worker was killed, so the client asks again
	}
	if stream != nil {
		_ = stream.Close()
	}
	return answer, nil
}

// loadKey calls the method with which nodes load a key, and waits for its end.
func (n *node) loadKey(ctx context.Context, key keyName) error {
	res, err := workflowService{node: n}.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{
		Name: key.space + "." + limpetv1.LoadMethod, Input: string(encode(map[string]any{"key": key.key})),
	})
	if err != nil {
		return err
	}
	var failure string
	err = n.await(ctx, func() bool {
		r := n.runs[res.GetWorkflowRunId()]
		failure = r.failure
		return r.hasEnded
	})
	if err == nil && failure != "" {
		return status.Errorf(codes.FailedPrecondition, "limpettest: %s", failure)
	}
	return err
}
