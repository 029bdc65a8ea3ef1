package peers

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// NewHTTPClient returns a client that keeps a connection for each caller, and uses no proxy. The connections are closed
// when ctx ends.
func NewHTTPClient(ctx context.Context) *http.Client {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxInFlight}}
	context.AfterFunc(ctx, client.CloseIdleConnections)
	return client
}

// newHTTPCall returns a Call that posts to NODE/PREFIX/KEY/run, at one node after the other. So the time of a single
// caller doesn't depend on which node is the leader. The token can be empty.
// decode reads the answer from the body of a response.
func newHTTPCall(ctx context.Context, urls []string, prefix, token string, decode func(body []byte) (int, error)) Call {
	client := NewHTTPClient(ctx)
	var calls atomic.Int64
	return func(ctx context.Context, _ int, key string) (int, error) {
		node := urls[calls.Add(1)%int64(len(urls))]
		body, err := post(ctx, client, node+"/"+prefix+"/"+key+"/run", token, `{"n":1}`)
		if err != nil {
			return 0, err
		}
		answer, err := decode(body)
		if err != nil {
			return 0, fmt.Errorf("%w: the key %s returned %q: %w", testbed.ErrWrongAnswer, key, body, err)
		}
		return answer, nil
	}
}

// newHTTPAnswer returns an Answer that calls the reader's own key at a node of Limpet, and reads the server-sent events.
func newHTTPAnswer(ctx context.Context, urls []string, token string) Answer {
	client := NewHTTPClient(ctx)
	return func(ctx context.Context, reader, tokens int, onToken func(string) error) error {
		url := fmt.Sprintf("%s/api/v1/call/%s/k%d/run", urls[reader%len(urls)], answerClass, reader)
		body, err := openPost(ctx, client, url, token, fmt.Sprintf(`{"n":%d}`, tokens), "text/event-stream")
		if err != nil {
			return err
		}
		defer func() { _ = body.Close() }()
		lines, isChunk := bufio.NewScanner(body), false
		for err == nil && lines.Scan() {
			if name, ok := bytes.CutPrefix(lines.Bytes(), []byte("event: ")); ok {
				isChunk = string(name) == "chunk"
			} else if data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data: ")); ok && isChunk {
				var chunk struct {
					Text string `json:"text"`
				}
				if err = json.Unmarshal(data, &chunk); err == nil {
					err = onToken(chunk.Text)
				}
			}
		}
		return errors.Join(err, lines.Err())
	}
}

// post sends JSON, and returns the body of the response.
func post(ctx context.Context, client *http.Client, url, token, body string) ([]byte, error) {
	response, err := openPost(ctx, client, url, token, body, "")
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Close() }()
	return io.ReadAll(response)
}

// openPost sends JSON, and returns the open body of the response. All statuses other than 200 and 201 are errors. The token and
// the accepted type can be empty.
func openPost(ctx context.Context, client *http.Client, url, token, body, accept string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if accept != "" {
		request.Header.Set("Accept", accept)
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK && response.StatusCode != http.StatusCreated {
		text, _ := io.ReadAll(response.Body)
		_ = response.Body.Close()
		return nil, fmt.Errorf("%s: %s: %s", url, response.Status, strings.TrimSpace(string(text)))
	}
	return response.Body, nil
}
