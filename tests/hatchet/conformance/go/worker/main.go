// Command worker is the worker for the driver in tests/hatchet/driver. It registers the workflows that its settings offer.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	hatchet "github.com/hatchet-dev/hatchet/sdks/go"

	"github.com/limpet-dev/limpet/tests/hatchet/conformance/go/declare"
)

func main() {
	if err := work(); err != nil {
		log.Fatal(err)
	}
}

func work() error {
	set, err := declare.All()
	if err != nil {
		return err
	}
	var offered []hatchet.WorkflowBase
	for _, name := range set.Settings.Offers {
		offered = append(offered, set.Workflows[name])
	}
	worker, err := set.Client.NewWorker(set.Settings.Name, hatchet.WithWorkflows(offered...), hatchet.WithSlots(set.Settings.Slots))
	if err != nil {
		return fmt.Errorf("make worker %q: %w", set.Settings.Name, err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return worker.StartBlocking(ctx)
}
