package netlimit

import (
	"context"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// maxAnswers limits the bytes that the node writes to a gRPC connection before its caller has shown a valid token.
const maxAnswers = 64 << 10

// Credentials wraps c, so that [ConnOfCall] can find the connection of a gRPC call.
func Credentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return callerCredentials{c}
}

type callerCredentials struct {
	credentials.TransportCredentials
}

// connAuthInfo adds the connection to the information from the credentials.
type connAuthInfo struct {
	credentials.AuthInfo
	conn   *Conn
	frames *countingConn
}

// ServerHandshake implements [credentials.TransportCredentials].
func (c callerCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	own, _ := raw.(*Conn)
	own.LimitAnswers(maxAnswers)
	if own == nil {
		return conn, &connAuthInfo{AuthInfo: info}, nil
	}
	frames := newCountingConn(conn, own)
	return frames, &connAuthInfo{info, own, frames}, nil
}

// Clone implements [credentials.TransportCredentials].
func (c callerCredentials) Clone() credentials.TransportCredentials {
	return callerCredentials{c.TransportCredentials.Clone()}
}

// ConnOfCall returns the connection of a gRPC call, or nil if it belongs to no pool.
func ConnOfCall(ctx context.Context) *Conn {
	if info := authInfoOfCall(ctx); info != nil {
		return info.conn
	}
	return nil
}

func authInfoOfCall(ctx context.Context) *connAuthInfo {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	info, _ := p.AuthInfo.(*connAuthInfo)
	return info
}
