package ports

// This file has the callers. Each one has a connection, and writes prepared bytes, because a client of net/http would use much of
// the processor time that the routes compete for, and make them look alike.

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"golang.org/x/net/websocket"
	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

const (
	manyCallers = 64
	bulkUnit    = "MiB/s"
	// stallTimeout ends a measurement whose last answer doesn't come.
	stallTimeout = time.Minute
)

// load is a kind of traffic.
type load struct {
	name, unit string
	callers    int
	// unitsPerExchange converts exchanges into the unit of the rate.
	unitsPerExchange float64
	// prepare returns a function that makes one exchange on the connection, and checks its answer.
	prepare func(net.Conn, route) (exchange func() error, err error)
}

func loads() []load {
	return []load{
		{"small-1", "requests/s", 1, 1, prepareSmall},
		{"small-64", "requests/s", manyCallers, 1, prepareSmall},
		{"websocket-1", "round trips/s", 1, 1, prepareEcho},
		{"websocket-64", "round trips/s", manyCallers, 1, prepareEcho},
		{"download", bulkUnit, 1, bulkBytes >> 20, prepareDownload},
		{"upload", bulkUnit, 1, bulkBytes >> 20, prepareUpload},
	}
}

// LoadNames returns the names of all loads. A number is the number of exchanges in flight.
func LoadNames() (names []string) {
	for _, l := range loads() {
		names = append(names, l.name)
	}
	return names
}

type sample struct{ rate, medianMs, p99Ms float64 }

// measure runs the load on new connections. After the warm-up, each caller counts at least one exchange.
func (l load) measure(ctx context.Context, r route, warmUp, duration time.Duration) (sample, error) {
	group, ctx := errgroup.WithContext(ctx)
	begin := time.Now().Add(warmUp)
	end := begin.Add(duration)
	times, rates := make([][]float64, l.callers), make([]float64, l.callers)
	for caller := range l.callers {
		group.Go(func() error {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", r.address)
			if err != nil {
				return err
			}
			defer func() { _ = conn.Close() }()
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			_ = conn.SetDeadline(end.Add(stallTimeout))
			exchange, err := l.prepare(conn, r)
			for err == nil && time.Now().Before(begin) {
				err = exchange()
			}
			first := time.Now()
			for last := first; err == nil && (last.Before(end) || len(times[caller]) == 0); {
				err = exchange()
				now := time.Now()
				times[caller], last = append(times[caller], float64(now.Sub(last))/float64(time.Millisecond)), now
			}
			rates[caller] = float64(len(times[caller])) * l.unitsPerExchange / time.Since(first).Seconds()
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return sample{}, err
	}
	all := slices.Concat(times...)
	s := sample{medianMs: testbed.Median(all), p99Ms: testbed.Quantile(all, 0.99)}
	for _, rate := range rates {
		s.rate += rate
	}
	return s, nil
}

func prepareSmall(conn net.Conn, r route) (func() error, error) {
	return newExchange(conn, r, http.MethodGet, smallPath, 0, smallBytes), nil
}

func prepareDownload(conn net.Conn, r route) (func() error, error) {
	return newExchange(conn, r, http.MethodGet, bulkPath, 0, bulkBytes), nil
}

func prepareUpload(conn net.Conn, r route) (func() error, error) {
	return newExchange(conn, r, http.MethodPut, bulkPath, bulkBytes, smallBytes), nil
}

// newExchange returns a function that sends a request with sentBytes in its body, and expects an answer with wantedBytes.
func newExchange(conn net.Conn, r route, method, path string, sentBytes, wantedBytes int) func() error {
	head := fmt.Appendf(nil, "%s %s%s HTTP/1.1\r\nHost: %s\r\n", method, r.prefix, path, r.address)
	if r.token != "" {
		head = fmt.Appendf(head, "Authorization: Bearer %s\r\n", r.token)
	}
	if sentBytes > 0 {
		head = fmt.Appendf(head, "Content-Length: %d\r\n", sentBytes)
	}
	head = append(head, "\r\n"...)
	answers, buffer := bufio.NewReader(conn), make([]byte, min(max(sentBytes, wantedBytes), chunkBytes))
	return func() error {
		if _, err := conn.Write(head); err != nil {
			return err
		}
		if err := writeChunks(conn, buffer, sentBytes); err != nil {
			return err
		}
		answer, err := http.ReadResponse(answers, nil)
		if err != nil {
			return err
		}
		defer func() { _ = answer.Body.Close() }()
		if answer.StatusCode != http.StatusOK {
			text, _ := io.ReadAll(answer.Body)
			return fmt.Errorf("%s: %s", answer.Status, text)
		}
		return readExactly(answer.Body, buffer, wantedBytes)
	}
}

func prepareEcho(conn net.Conn, r route) (func() error, error) {
	config, err := websocket.NewConfig("ws://"+r.address+r.prefix+echoPath, "http://"+r.address)
	if err != nil {
		return nil, err
	}
	if r.token != "" {
		config.Header.Set("Authorization", "Bearer "+r.token)
	}
	socket, err := websocket.NewClient(config, conn)
	if err != nil {
		return nil, err
	}
	message, echo := bytes.Repeat([]byte("m"), smallBytes), make([]byte, smallBytes)
	return func() error {
		if _, err := socket.Write(message); err != nil {
			return err
		}
		if _, err := io.ReadFull(socket, echo); err != nil {
			return err
		}
		if !bytes.Equal(echo, message) {
			return fmt.Errorf("%w: the echo is %q", testbed.ErrWrongAnswer, echo)
		}
		return nil
	}, nil
}
