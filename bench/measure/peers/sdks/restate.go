package main

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	restate "github.com/restatedev/sdk-go"
	"github.com/restatedev/sdk-go/ingress"
	"github.com/restatedev/sdk-go/server"

	"github.com/limpet-dev/limpet/bench/measure/peers"
)

// startRestate implements [peers.SDKs.Restate]. A virtual object runs one call at a time for each key.
func startRestate(ctx context.Context, urls []string, address string) (peers.Call, error) {
	if err := serveObject(ctx, address); err != nil {
		return nil, err
	}
	var clients []*ingress.Client
	for _, url := range urls {
		clients = append(clients, ingress.NewClient(url, ingress.WithHttpClient(peers.NewHTTPClient(ctx))))
	}
	return func(ctx context.Context, caller int, key string) (int, error) {
		out, err := ingress.Object[input, output](clients[caller%len(clients)], "echo", key, "run").Request(ctx, input{Key: key})
		return out.answer(), err
	}, nil
}

// serveObject returns when the worker listens. The worker stops when ctx ends.
func serveObject(ctx context.Context, address string) error {
	doNothing := func(restate.ObjectContext, input) (output, error) { return output{OK: true}, nil }
	object := restate.NewObject("echo").Handler("run", restate.NewObjectHandler(doNothing))
	handler, err := server.NewRestate().WithLogger(slog.DiscardHandler, true).Bind(object).Handler()
	if err != nil {
		return err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return err
	}
	worker := &http.Server{Handler: handler, Protocols: new(http.Protocols), ReadHeaderTimeout: time.Minute}
	worker.Protocols.SetUnencryptedHTTP2(true)
	context.AfterFunc(ctx, func() { _ = worker.Close() })
	go func() { _ = worker.Serve(listener) }() // if it fails, the calls fail
	return nil
}
