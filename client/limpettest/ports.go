package limpettest

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
)

// This file has the ports of the fake cluster. The worker uses the same code as in production. Tests connect to the servers directly,
// so the tunnel only asks for their numbers.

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

// CreateUrl returns the server's own address. It loads the key only if necessary, so that a method can ask for its own key.
func (s memberService) CreateUrl(ctx context.Context, request *limpetv1.CreateUrlRequest) (*limpetv1.CreateUrlResponse, error) {
	key := keyName{request.GetSpace(), request.GetKey()}
	if !s.read(func() bool { return s.workflows[key.space+"."+limpetv1.LoadMethod] != nil }) {
		return nil, status.Errorf(codes.NotFound, "limpettest: the worker has no class %q with a Port", key.space)
	}
	ports, err := s.describePorts(ctx, key)
	for err == nil && len(ports) == 0 {
		if err = s.loadKey(ctx, key); err == nil {
			ports, err = s.describePorts(ctx, key)
		}
	}
	if err != nil {
		return nil, err
	}
	var names []string
	for _, port := range ports {
		names = append(names, port.GetName())
	}
	i := slices.Index(names, request.GetPort())
	if i < 0 {
		return nil, status.Errorf(codes.NotFound, "limpettest: the class %q has no port %q: its ports are %q", key.space, request.GetPort(), names)
	}
	return &limpetv1.CreateUrlResponse{Url: fmt.Sprintf("http://127.0.0.1:%d/", ports[i].GetNumber())}, nil
}

// describePorts returns the ports of the key's instance, or none if the key has no loaded instance.
func (n *node) describePorts(ctx context.Context, key keyName) ([]*limpetv1.PortStatus, error) {
	request := &limpetv1.PortRequest{Space: key.space, Key: key.key}
	var session *tunnel.Session
	err := n.await(ctx, func() bool {
		request.WorkerId, request.Fence = strconv.Itoa(n.process), n.fences[key]
		session = n.tunnels[request.GetWorkerId()]
		return session != nil
	})
	if err != nil {
		return nil, err
	}
	_, answer, err := session.Open(ctx, request)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "limpettest: %v", err) // the worker was killed, so the client asks again
	}
	if answer.GetOutcome() != limpetv1.PortAnswer_DESCRIBED {
		return nil, nil
	}
	return answer.GetPorts(), nil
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
