package netlimit

import (
	"crypto/tls"
	"net"
	"testing"

	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
)

// Valid and invalid tokens are counted for the connection of the call, so each call must find its connection.
func TestConnOfCall(t *testing.T) {
	own, other := &Conn{}, &testConn{}
	for name, c := range map[string]struct {
		conn net.Conn
		want *Conn
	}{"of a pool": {own, own}, "with TLS": {tls.Server(own, nil), own}, "of no pool": {other, nil}} {
		if got := FromContext(WithConn(t.Context(), c.conn)); got != c.want {
			t.Errorf("HTTP, connection %s: got %v", name, got)
		}
	}
	for conn, want := range map[net.Conn]*Conn{own: own, other: nil} {
		above, info, err := Credentials(insecure.NewCredentials()).Clone().ServerHandshake(conn)
		if err != nil {
			t.Fatal(err)
		}
		if _, counts := above.(*countingConn); counts != (want != nil) {
			t.Errorf("unfinished messages are counted = %t", counts)
		}
		if got := ConnOfCall(peer.NewContext(t.Context(), &peer.Peer{AuthInfo: info})); got != want {
			t.Errorf("gRPC: got %v, want %v", got, want)
		}
	}
	if !own.answersLimited.Load() || own.answersLeft.Load() != maxAnswers {
		t.Error("answers to a gRPC caller without a token are not limited")
	}
	if ConnOfCall(t.Context()) != nil || FromContext(t.Context()) != nil {
		t.Error("got a connection from a context without one")
	}
}

func TestDefaultCallLimit(t *testing.T) {
	for memory, want := range map[uint64]int{0: 100_000, 1 << 30: 16_384} {
		if got := maxCalls(memory); got != want {
			t.Errorf("callsIn(%d) = %d, want %d", memory, got, want)
		}
	}
}
