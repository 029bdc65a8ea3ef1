package grpcserver

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/request"
)

// localMethod is a unary method that the process can call without the network.
type localMethod struct {
	impl   any
	handle grpc.MethodHandler
}

// claimsKey is the context key under which [Server.Call] stores the claims of the caller.
type claimsKey struct{}

// addLocalMethods stores the methods of a service for [Server.Call].
func (s *Server) addLocalMethods(desc *grpc.ServiceDesc, impl any) {
	for _, m := range desc.Methods {
		s.localMethods["/"+desc.ServiceName+"/"+m.MethodName] = localMethod{impl, m.Handler}
	}
}

// Call calls a unary method without the network, for a caller whose claims have already been verified. The call is
// subject to the same policy, limits, metrics and error conversion as a call over gRPC. Call passes an empty request to
// read, which must fill it. If read returns an error, Call returns that error.
func (s *Server) Call(ctx context.Context, c *auth.Claims, method string, read func(proto.Message) error) (proto.Message, error) {
	return s.call(ctx, c, method, func(into proto.Message) (int, error) {
		if err := read(into); err != nil {
			return 0, err
		}
		return proto.Size(into), nil
	})
}

// call implements [Server.Call]. read also returns the size of the encoded request, in bytes.
func (s *Server) call(ctx context.Context, c *auth.Claims, method string, read func(proto.Message) (int, error)) (proto.Message, error) {
	m, ok := s.localMethods[method]
	if !ok {
		return nil, unsupportedMethodError(method)
	}
	out, err := m.handle(m.impl, context.WithValue(ctx, claimsKey{}, c), func(into any) error {
		if r, ok := into.(*decodedRequest); ok {
			size, err := read(r.Message)
			if err != nil {
				return err
			}
			return r.checkSize(size)
		}
		return unsupportedMethodError(method)
	}, nil)
	if err != nil {
		return nil, err
	}
	msg, ok := out.(proto.Message)
	if !ok {
		return nil, unsupportedMethodError(method)
	}
	return msg, nil
}

// CallEncoded is like [Server.Call], for a small request as a client has encoded it.
func (s *Server) CallEncoded(ctx context.Context, c *auth.Claims, method string, encoded []byte) (proto.Message, error) {
	return s.call(ctx, c, method, func(into proto.Message) (int, error) {
		if err := proto.Unmarshal(encoded, into); err != nil {
			return 0, decodeError(into, encoded, err)
		}
		request.Warn(ctx, s.log, request.UnknownFieldWarnings(into)...)
		return len(encoded), nil
	})
}

// Methods returns the sorted names of a service's unary methods, which [Server.Call] can call.
func (s *Server) Methods(service string) (out []string) {
	for name := range s.localMethods {
		if method, ok := strings.CutPrefix(name, "/"+service+"/"); ok {
			out = append(out, method)
		}
	}
	slices.Sort(out)
	return out
}

// TokenContext returns a context that is cancelled when the token of the claims becomes invalid. The caller must call
// end when it no longer needs the context.
func (s *Server) TokenContext(ctx context.Context, c *auth.Claims) (within context.Context, end func()) {
	return s.interceptor.streams.begin(ctx, c)
}

// verifyToken verifies the token of a call and returns its [auth.Claims]. For a call from within the process, it checks that
// the token of its context is still valid.
func (i *interceptor) verifyToken(ctx context.Context) (*auth.Claims, error) {
	if c, ok := ctx.Value(claimsKey{}).(*auth.Claims); ok {
		return c, i.verifier.CheckValid(c)
	}
	return i.verifier.VerifyCall(ctx)
}
