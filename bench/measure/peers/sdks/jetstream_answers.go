package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench/measure/peers"
)

// All answers share one replicated stream, and each has its own subject. The stream publishes each message again when it has
// stored it, and the reader subscribes to these copies. An ordered consumer for each answer carried fewer answers. Like a busy
// worker of Limpet, the writer publishes the first token at once, and then the tokens of 80 ms in one message. It doesn't wait
// for acknowledgements until the end. Both run in this process, so JetStream pays neither for a call nor for a worker in
// TypeScript.

const (
	answersName  = "answers" // also the first part of its subjects
	copiesPrefix = "stored."
	// subscribeTime lets a subscription reach the other nodes before the answer begins. It counts for no token.
	subscribeTime    = 100 * time.Millisecond
	tokensPerMessage = 4
	tokenSeparator   = "\n"
)

// startJetStreamAnswers implements [peers.SDKs.JetStreamAnswers]. The writers share a connection, like the calls of one worker.
func startJetStreamAnswers(ctx context.Context, urls []string) (_ peers.Answer, err error) {
	ctx, disconnect := context.WithCancel(ctx)
	defer func() {
		if err != nil {
			disconnect()
		}
	}()
	writer, err := connect(ctx, urls[0])
	if err != nil {
		return nil, err
	}
	setup, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	config := jetstream.StreamConfig{Name: answersName, Subjects: []string{answersName + ".*"}, Storage: jetstream.FileStorage, Replicas: len(urls)}
	config.RePublish = &jetstream.RePublish{Source: ">", Destination: copiesPrefix + ">"}
	if _, err = writer.CreateOrUpdateStream(setup, config); err != nil {
		return nil, err
	}
	readers := make([]jetstream.JetStream, len(urls))
	for i, url := range urls {
		if readers[i], err = connect(ctx, url); err != nil {
			return nil, err
		}
	}
	var answers atomic.Int64
	return func(ctx context.Context, reader, tokens int, onToken func(string) error) error {
		subject := answersName + "." + strconv.FormatInt(answers.Add(1), 10)
		messages, err := readers[reader%len(readers)].Conn().SubscribeSync(copiesPrefix + subject)
		if err != nil {
			return err
		}
		defer func() { _ = messages.Unsubscribe() }()
		time.Sleep(subscribeTime)
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return writeAnswer(ctx, writer, subject, tokens) })
		group.Go(func() error { return readAnswer(ctx, messages, tokens, onToken) })
		return group.Wait()
	}, nil
}

func writeAnswer(ctx context.Context, writer jetstream.JetStream, subject string, tokens int) error {
	start := time.Now()
	var last jetstream.PubAckFuture
	var unsent []string
	for i := range tokens {
		if unsent = append(unsent, peers.Token(start, i)); i%tokensPerMessage != 0 && i < tokens-1 {
			continue
		}
		time.Sleep(time.Until(start.Add(time.Duration(i) * peers.TokenInterval)))
		var err error
		// In an overload, too many tokens lack their acknowledgements. Then they are late, and the load counts as too high.
		if last, err = writer.PublishAsync(subject, []byte(strings.Join(unsent, tokenSeparator)), jetstream.WithStallWait(time.Minute)); err != nil {
			return err
		}
		unsent = unsent[:0]
	}
	select {
	case <-last.Ok():
		return nil
	case err := <-last.Err():
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func readAnswer(ctx context.Context, messages *nats.Subscription, tokens int, onToken func(string) error) error {
	for tokens > 0 {
		message, err := messages.NextMsgWithContext(ctx)
		if err != nil {
			return fmt.Errorf("read a token: %w", err)
		}
		for token := range strings.SplitSeq(string(message.Data), tokenSeparator) {
			if err := onToken(token); err != nil {
				return err
			}
			tokens--
		}
	}
	return nil
}
