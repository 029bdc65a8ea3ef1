//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
)

// document is the input of a run, and the output of its tasks.
type document struct {
	Number int `json:"number"`
}

// billing is a worker whose workflow has the tasks fetch, charge and index. The task index fails twice for each document. It
// also has a durable task, which stores a value and then fails once.
type billing struct {
	client   *limpet.Client
	worker   *limpet.Worker
	workflow *limpet.Workflow[document]
	durable  *limpet.StandaloneTask[document, document]

	started                  int            // number of documents whose runs have started
	fetches, charges, stores []atomic.Int32 // executions of each task, by document
	memos, durableAttempts   atomic.Int32
}

func startBilling(ctx context.Context, cluster *testbed.Cluster, documents int) (b *billing, err error) {
	b = &billing{fetches: make([]atomic.Int32, documents), charges: make([]atomic.Int32, documents), stores: make([]atomic.Int32, documents)}
	if b.client, err = cluster.NewClient(); err != nil {
		return nil, err
	}
	counting := func(counts []atomic.Int32) func(limpet.Context, document) (document, error) {
		return func(_ limpet.Context, doc document) (document, error) {
			counts[doc.Number].Add(1)
			return doc, nil
		}
	}
	b.workflow = limpet.NewWorkflow[document](b.client, "billing")
	fetch := limpet.NewTask(b.workflow, "fetch", counting(b.fetches))
	charge := limpet.NewTask(b.workflow, "charge", counting(b.charges), limpet.WithParents(fetch))
	limpet.NewTask(b.workflow, "index", b.index, limpet.WithParents(charge))
	b.durable = limpet.NewStandaloneDurableTask(b.client, "approve", b.approve)
	if b.worker, err = limpet.NewWorker(b.client, "billing", limpet.WithWorkflows(b.workflow, b.durable), limpet.WithoutGossip()); err != nil {
		return nil, err
	}
	go func() { _ = b.worker.Run(ctx) }() // without a worker, the trial fails at its next wait
	return b, nil
}

func (b *billing) index(_ limpet.Context, doc document) (document, error) {
	switch attempt := b.stores[doc.Number].Add(1); {
	case attempt > 2:
		return doc, nil
	case doc.Number%10 == 0:
		return doc, fmt.Errorf("document %d has %d bytes, which is too large", doc.Number, 1000*doc.Number)
	}
	return doc, fmt.Errorf("the search server refused document %d", doc.Number)
}

func (b *billing) approve(ctx limpet.DurableContext, doc document) (document, error) {
	if _, err := limpet.Memo(ctx, "payment", func() (int32, error) { return b.memos.Add(1), nil }); err != nil {
		return doc, err
	}
	if b.durableAttempts.Add(1) == 1 {
		return doc, errors.New("the approval service is down")
	}
	return doc, nil
}

// failDurableRun starts the durable task as soon as the worker has registered it, and waits until it has failed.
func (b *billing) failDurableRun(ctx context.Context) error {
	return errors.Join(
		testbed.Await(ctx, "the worker", func() bool { _, err := b.durable.RunNoWait(ctx, document{}); return err == nil }),
		testbed.Await(ctx, "the durable task", func() bool { return b.durableAttempts.Load() == 1 }),
	)
}

// failRuns starts the runs of the next documents, and waits until they have failed.
func (b *billing) failRuns(ctx context.Context, number int) error {
	docs := make([]document, number)
	for i := range docs {
		docs[i].Number, b.started = b.started, b.started+1
	}
	if _, err := b.workflow.RunMany(ctx, docs); err != nil {
		return err
	}
	return b.awaitAttempts(ctx, 1)
}

// countWithAttempts returns the number of documents for which index has run at least so often.
func (b *billing) countWithAttempts(attempts int32) (n int) {
	for i := range b.stores {
		if b.stores[i].Load() >= attempts {
			n++
		}
	}
	return n
}

func (b *billing) awaitAttempts(ctx context.Context, attempts int32) error {
	return testbed.Await(ctx, fmt.Sprint("attempt ", attempts, " of all runs"), func() bool { return b.countWithAttempts(attempts) == b.started })
}

// check returns an error if a task has run again after it had completed.
func (b *billing) check() error {
	for i := range b.stores {
		if fetches, charges, stores := b.fetches[i].Load(), b.charges[i].Load(), b.stores[i].Load(); fetches != 1 || charges != 1 || stores != 3 {
			return fmt.Errorf("document %d: fetch ran %d times, charge %d and index %d; want 1, 1 and 3", i, fetches, charges, stores)
		}
	}
	if memos, attempts := b.memos.Load(), b.durableAttempts.Load(); memos != 1 || attempts != 2 {
		return fmt.Errorf("the durable task computed its value %d times in %d attempts; want once in two", memos, attempts)
	}
	return nil
}
