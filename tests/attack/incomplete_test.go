package attack

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// endlessZeros is an endless reader, which returns only zeros.
type endlessZeros struct{}

func (endlessZeros) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// missingBodyEnd is the last part of a request body, which never arrives. When the client has sent all other parts, missingBodyEnd
// calls sent. Then it keeps the call open until over is closed.
type missingBodyEnd struct {
	sent func()
	over <-chan struct{}
}

func (s missingBodyEnd) Read([]byte) (int, error) {
	s.sent()
	<-s.over
	return 0, io.EOF
}

// A node must limit the memory for incomplete messages. Clients with a token can leave out the last byte of large
// messages, or the end of the stream.
func TestIncompleteMessagesDoNotFillMemory(t *testing.T) { floodWithIncompleteMessages(t, time.Second) }

func TestIncompleteMessagesDoNotFillMemory_Release(t *testing.T) {
	floodWithIncompleteMessages(t, 6*time.Second)
}

func floodWithIncompleteMessages(t *testing.T, lasts time.Duration) {
	t.Helper()
	const conns, calls, size, grows = 4, 40, 15 << 20, 768 // grows is the maximum growth of the memory in MiB; without the limit, it would grow by 2400
	for _, x := range []struct {
		name, path string
		missing    int64
	}{{"the last byte is missing", "/EventsService/Push", 1}, {"the end is missing", "/Dispatcher/SubscribeToWorkflowEvents", 0}} {
		t.Run(x.name, func(t *testing.T) {
			c := startSingleNode(t, "GOGC=50 GOMEMLIMIT=1GiB") // with this memory limit, incomplete messages may use 128 MiB
			ctx, cancel := context.WithTimeout(t.Context(), lasts)
			defer cancel()
			text := protowire.AppendTag(nil, 1, protowire.BytesType)
			text = protowire.AppendVarint(text, size)
			head := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(text)+size)), text...)
			var wg sync.WaitGroup
			before, most := c.memory(t, 0), 0
			for range conns {
				client, turn := &http.Transport{Protocols: &http.Protocols{}}, make(chan struct{}, 1)
				client.Protocols.SetUnencryptedHTTP2(true)
				defer client.CloseIdleConnections()
				call := func() {
					select {
					case turn <- struct{}{}: // send one message after the other, so that each of them is nearly complete
					case <-ctx.Done():
						return
					}
					next := sync.OnceFunc(func() { <-turn })
					defer next()
					body := io.MultiReader(bytes.NewReader(head), io.LimitReader(endlessZeros{}, size-x.missing), missingBodyEnd{next, ctx.Done()})
					req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.addr(0, grpcPort)+x.path, body)
					if err != nil {
						t.Error(err)
						return
					}
					req.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}, "Authorization": {"Bearer " + c.token}}
					if res, err := client.RoundTrip(req); err == nil {
						_ = res.Body.Close()
					}
				}
				for range calls {
					wg.Go(func() {
						for ctx.Err() == nil { // repeat the call if the node closes the connection
							call()
						}
					})
				}
			}
			for ctx.Err() == nil {
				most = max(most, c.memory(t, 0))
				time.Sleep(pollEvery)
			}
			wg.Wait()
			mustServeNewClient(t, c.addr(0, grpcPort), c.token)
			t.Logf("the node grew by %d MiB, from %d", most-before, before)
			if most-before > grows {
				t.Errorf("the node grew by %d MiB, want up to %d", most-before, grows)
			}
		})
	}
}
