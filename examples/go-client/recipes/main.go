// Command recipes is a worker for the classes of the manual's recipes. Each recipe has its own file.
package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	limpet "github.com/limpet-dev/limpet/client"
)

// none is the argument or the result of a method that has none.
type none = struct{}

func declareAll(client *limpet.Client) limpet.WorkerOption {
	customers, warehouses := declareShop(client)
	return limpet.WithClasses(declareOrders(client, askBank), declareRefunds(client), customers, warehouses,
		declareAssistants(client), declareThreads(client), declareProfiles(client), declareDiaries(client), declareLobbies(client))
}

func main() {
	if err := run(); err != nil {
		slog.Error("the worker has failed", "error", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := limpet.New(limpet.WithLogger(slog.Default()))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	worker, err := limpet.NewWorker(client, "recipes", declareAll(client))
	if err != nil {
		return err
	}
	return worker.Run(ctx)
}
