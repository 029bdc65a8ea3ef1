//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// This file has the part "idle" of the measurement "stored": the cost of many keys that nobody uses.

// measureIdleKeys reports all figures with a tenth of the keys, and again with all keys.
func (t *counterTrial) measureIdleKeys(ctx context.Context) error {
	due := time.Now().AddDate(0, 0, 30)
	for _, numbers := range [][2]int{{0, t.keys / 10}, {t.keys / 10, t.keys}} {
		first, end := numbers[0], numbers[1]
		t.table.Row(fmt.Sprint("**", end, " idle keys**"), "")
		if err := t.importCounters(ctx, first, end, due); err != nil {
			return err
		}
		testbed.Sleep(ctx, t.rest) // compactions end
		if err := t.reportNodes(ctx); err != nil {
			return err
		}
		var elections float64
		for range 3 {
			more, err := t.failOver(ctx)
			if err != nil {
				return err
			}
			elections += more
		}
		if err := t.listFirstPages(ctx); err != nil {
			return err
		}
		if err := t.compareFirstCalls(ctx, first, end); err != nil {
			return err
		}
		t.row("elections without a kill", "%.0f", elections+t.countElections(ctx))
	}
	return nil
}

// listFirstPages measures each list three times, unless it is slow. The time of a command includes the start of its process.
func (t *counterTrial) listFirstPages(ctx context.Context) error {
	conn, err := t.dialLeader(ctx)
	if err != nil {
		return err
	}
	overview := func(ctx context.Context) error {
		_, err := limpetv1.NewAdminClient(conn).GetOverview(ctx, &limpetv1.GetOverviewRequest{})
		return err
	}
	check := func(ctx context.Context) error {
		_, err := t.Command(ctx, "check")
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
			return nil // a warning, for example about the missing backup
		}
		return err
	}
	for _, list := range []*callSeries{
		{title: "limpet --help, for comparison", call: t.command("--help")},
		{title: "limpet key list --stored", call: t.command("key", "list", "--stored", counterClass)},
		{title: "the same with a prefix", call: t.command("key", "list", "--stored", counterClass, "--prefix", importedPrefix+"e7")},
		{title: "the same with --failing", call: t.command("key", "list", "--stored", counterClass, "--failing")},
		{title: "limpet class list", call: t.command("class", "list")},
		{title: "limpet class get", call: t.command("class", "get", counterClass)},
		{title: "overview of the dashboard", call: overview},
		{title: "limpet check", call: check},
		{title: "limpet cluster status", call: t.command("cluster", "status")},
	} {
		for began := time.Now(); len(list.durations) < 3 && time.Since(began) < 5*time.Second; {
			list.measure(ctx)
		}
		if len(list.failures) > 0 {
			t.table.Row(list.title, list.summary())
		} else {
			t.row(list.title, "%s ms", listInUnit(list.durations, 1))
		}
	}
	return ctx.Err()
}

// compareFirstCalls calls four kinds of keys in turns. The parked keys have numbers from first to end-1, and must be unused.
func (t *counterTrial) compareFirstCalls(ctx context.Context, first, end int) error {
	turns := min(300, end-first)
	resident, err := t.createResidentKeys(ctx, turns)
	if err != nil {
		return err
	}
	turn := 0
	kinds := []*callSeries{
		{title: "first call of a parked key", call: func(ctx context.Context) error {
			return callCounter(ctx, t.add, importedKey(first+turn*((end-first)/turns))) // keyName scatters the numbers
		}},
		{title: "first call of a new key", call: t.callNewKey},
		{title: "first call of a resident key", call: func(ctx context.Context) error { return callCounter(ctx, t.add, resident[turn]) }},
		{title: "call of a warm key", call: t.callWarmKey},
	}
	for ; turn < turns; turn++ {
		for _, i := range rand.Perm(len(kinds)) { //nolint:gosec // the order is no secret
			kinds[i].measure(ctx)
		}
	}
	for _, kind := range kinds {
		t.table.Row(kind.title, kind.summary())
	}
	return ctx.Err()
}

// createResidentKeys returns keys that are in the memory of the nodes, but on no worker.
func (t *counterTrial) createResidentKeys(ctx context.Context, count int) (keys []string, _ error) {
	conn, err := t.dialLeader(ctx)
	if err != nil {
		return nil, err
	}
	admin := limpetv1.NewAdminClient(conn)
	for range count {
		key := newKey()
		if err = callCounter(ctx, t.add, key); err != nil {
			return nil, err
		}
		if _, err = admin.ReleaseStickyKey(ctx, &limpetv1.ReleaseStickyKeyRequest{Name: counterClass + "/" + key}); err != nil {
			return nil, err
		}
		keys = append(keys, key)
	}
	for _, key := range keys {
		err = testbed.Await(ctx, "the release of "+key, func() bool {
			_, err := admin.GetStickyKey(ctx, &limpetv1.GetStickyKeyRequest{Name: counterClass + "/" + key})
			return status.Code(err) == codes.NotFound
		})
		if err != nil {
			return nil, err
		}
	}
	return keys, nil
}
