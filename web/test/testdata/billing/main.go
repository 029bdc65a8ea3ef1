// Command billing is a worker for the tests of the dashboard. Its workflow has the tasks fetch, charge and index, and
// the first attempt of index fails. Each task prints its name, so that a test can count how often it ran.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"

	limpet "github.com/limpet-dev/limpet/client"
)

type document struct {
	Number int `json:"number"`
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "billing:", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, err := limpet.New()
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	var refused sync.Map // numbers of the documents for which index has failed
	task := func(name string) func(limpet.Context, document) (document, error) {
		return func(ctx limpet.Context, d document) (document, error) {
			fmt.Println(name)
			if name == "index" {
				if err := ctx.Stream([]byte("<b>indexing</b>\n")); err != nil {
					return d, err
				}
				if _, again := refused.LoadOrStore(d.Number, true); !again {
					return d, fmt.Errorf("the search server refused document %d", d.Number)
				}
			}
			return d, nil
		}
	}
	workflow := limpet.NewWorkflow[document](c, "billing")
	fetch := limpet.NewTask(workflow, "fetch", task("fetch"))
	charge := limpet.NewTask(workflow, "charge", task("charge"), limpet.WithParents(fetch))
	limpet.NewTask(workflow, "index", task("index"), limpet.WithParents(charge))
	worker, err := limpet.NewWorker(c, "billing", limpet.WithWorkflows(workflow))
	if err != nil {
		return err
	}
	return worker.Run(ctx)
}
