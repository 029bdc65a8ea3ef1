package main

import (
	"context"
	"encoding/json"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/limpet-dev/limpet/bench/measure/peers"
)

// JetStream has no calls, so a call is made of its parts:
//
//  1. The caller publishes the input to a work queue, and waits until the queue has stored it.
//  2. A worker gets the message, acknowledges it, and waits until the nodes have stored that.
//  3. The worker sends the output directly to the caller. The output is not stored.
//
// The key is only a part of the input: calls of the same key can run at the same time, and at any worker.

const (
	queueName    = "calls" // also its subject
	consumerName = "workers"
	replyHeader  = "Reply-To"
	callHeader   = "Call"
	// setupTimeout is short, because the nodes ignore requests until they have a leader.
	setupTimeout = time.Second
)

// startJetStream implements [peers.SDKs.JetStream]. Each node gets a worker, and a connection for callers.
func startJetStream(ctx context.Context, urls []string, callers int) (_ peers.Call, err error) {
	ctx, disconnect := context.WithCancel(ctx)
	defer func() {
		if err != nil {
			disconnect()
		}
	}()
	var streams []jetstream.JetStream
	for _, url := range urls {
		stream, err := connect(ctx, url)
		if err != nil {
			return nil, err
		}
		streams = append(streams, stream)
	}
	if err = createQueue(ctx, streams[0], len(urls)); err != nil {
		return nil, err
	}
	for _, url := range urls {
		if err = startWorker(ctx, url); err != nil {
			return nil, err
		}
	}
	all := make([]*queueCaller, callers)
	for i := range all {
		if all[i], err = newQueueCaller(streams[i%len(streams)]); err != nil {
			return nil, err
		}
	}
	return func(ctx context.Context, caller int, key string) (int, error) { return all[caller].call(ctx, key) }, nil
}

// connect returns a connection that is closed when ctx ends.
func connect(ctx context.Context, url string) (jetstream.JetStream, error) {
	connection, err := nats.Connect(url)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, connection.Close)
	return jetstream.New(connection)
}

func createQueue(ctx context.Context, stream jetstream.JetStream, replicas int) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	queue, err := stream.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
		Name: queueName, Retention: jetstream.WorkQueuePolicy, Storage: jetstream.FileStorage, Replicas: replicas,
	})
	if err != nil {
		return err
	}
	_, err = queue.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{
		Durable: consumerName, AckPolicy: jetstream.AckExplicitPolicy, Replicas: replicas, MaxAckPending: -1,
	})
	return err
}

// startWorker starts a worker that runs until ctx ends.
func startWorker(ctx context.Context, url string) error {
	stream, err := connect(ctx, url)
	if err != nil {
		return err
	}
	setup, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	consumer, err := stream.Consumer(setup, queueName, consumerName)
	if err != nil {
		return err
	}
	_, err = consumer.Consume(func(message jetstream.Msg) { go work(ctx, stream.Conn(), message) })
	return err
}

// work answers one call. After an error, the caller gets no answer, and counts the call as failed.
func work(ctx context.Context, connection *nats.Conn, message jetstream.Msg) {
	if message.DoubleAck(ctx) == nil {
		headers := message.Headers()
		reply := &nats.Msg{Subject: headers.Get(replyHeader), Data: []byte(`{"ok":true}`), Header: nats.Header{callHeader: headers[callHeader]}}
		_ = connection.PublishMsg(reply)
	}
}

// queueCaller makes one call at a time. A reply repeats the number of its call, so that a late reply to a failed call
// doesn't end the next call.
type queueCaller struct {
	stream  jetstream.JetStream
	replies *nats.Subscription
	calls   int
}

func newQueueCaller(stream jetstream.JetStream) (*queueCaller, error) {
	replies, err := stream.Conn().SubscribeSync(nats.NewInbox())
	return &queueCaller{stream: stream, replies: replies}, err
}

func (c *queueCaller) call(ctx context.Context, key string) (int, error) {
	c.calls++
	number := strconv.Itoa(c.calls)
	headers := nats.Header{replyHeader: {c.replies.Subject}, callHeader: {number}}
	message := &nats.Msg{Subject: queueName, Data: []byte(`{"key":"` + key + `"}`), Header: headers}
	if _, err := c.stream.PublishMsg(ctx, message); err != nil {
		return 0, err
	}
	for {
		reply, err := c.replies.NextMsgWithContext(ctx)
		if err != nil {
			return 0, err
		}
		if reply.Header.Get(callHeader) == number {
			var out output
			err = json.Unmarshal(reply.Data, &out)
			return out.answer(), err
		}
	}
}
