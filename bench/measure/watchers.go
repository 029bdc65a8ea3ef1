//go:build unix

package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

const (
	roomClass = "room"
	// eventFormat has the time of an event, and makes it about 200 bytes long.
	eventFormat = "%d %180s"
)

type room struct {
	limpet.Stored[struct{ Count int }]
}

func (r *room) tick(ctx limpet.Context, _ struct{}) (int64, error) {
	r.State.Count++
	now := time.Now().UnixNano()
	return now, r.Publish(ctx, fmt.Sprintf(eventFormat, now, ""))
}

// watchTrial measures the watchers of keys, on Linux. All watchers use tickets at one follower. An event contains the time at
// which its method has ended, so each figure includes the commit. The callers' figure for the same calls shows how long
// the commit takes.
type watchTrial struct {
	watchers, keys, rate, flooders int
	duration                       time.Duration

	client *limpet.Client
	tick   *limpet.Method[struct{}, int64]
	url    string // port for browsers at the follower

	toWatcher, toCaller, toRefusal delays
}

func measureWatchers(ctx context.Context, args []string) error {
	t := &watchTrial{}
	flags := newFlags()
	flags.IntVar(&t.watchers, "watchers", 5000, "number of watchers")
	flags.IntVar(&t.keys, "keys", 1000, "number of keys")
	flags.IntVar(&t.rate, "rate", 100, "events per second, for all keys together")
	flags.IntVar(&t.flooders, "flooders", 0, "connections on which one user sends requests without a pause")
	flags.DurationVar(&t.duration, "duration", 20*time.Second, "time for which events are published")
	if err := parse(flags, args, "watchers", "keys", "rate"); err != nil {
		return err
	}
	if t.watchers%t.keys != 0 {
		return errors.New("-watchers must be a multiple of -keys")
	}
	return testbed.RunWithCluster(ctx, &devcluster.Cluster{Browsers: true}, t.run)
}

func (t *watchTrial) run(ctx context.Context, cluster *testbed.Cluster) error {
	leader, err := cluster.LeaderIndex(ctx)
	if err != nil {
		return err
	}
	follower := 0
	if leader == 0 {
		follower = 1
	}
	t.url = cluster.BrowserPort(follower)
	if t.client, err = cluster.NewClient(); err != nil {
		return err
	}
	rooms := limpet.NewClass(t.client, roomClass, func() *room { return &room{} }, limpet.ClassOptions{MaxKeys: t.keys})
	t.tick = limpet.NewMethod(rooms, "tick", (*room).tick)
	worker, err := limpet.NewWorker(t.client, "rooms", limpet.WithClasses(rooms))
	if err != nil {
		return err
	}
	go func() { _ = worker.Run(ctx) }()
	return t.measure(ctx, cluster.PID(follower))
}

func (t *watchTrial) measure(ctx context.Context, pid int) error {
	time.Sleep(time.Second) // the worker registers its class
	for key := range t.keys {
		if _, err := t.tick.Call(ctx, strconv.Itoa(key), struct{}{}); err != nil {
			return err
		}
	}
	before := testbed.ProcessFigure(pid, "status", "VmRSS")
	for i := range t.watchers {
		if err := t.watch(ctx, i); err != nil {
			return err
		}
	}
	memory := (testbed.ProcessFigure(pid, "status", "VmRSS") - before) / float64(t.watchers) // later, it would include the runs
	for range t.flooders {
		go t.flood(ctx)
	}
	var calls errgroup.Group
	events, began := int(t.duration.Seconds()*float64(t.rate)), time.Now()
	for i := range events {
		testbed.Sleep(ctx, time.Until(began.Add(time.Duration(i)*time.Second/time.Duration(t.rate))))
		calls.Go(func() error {
			at, err := t.tick.Call(ctx, strconv.Itoa(i%t.keys), struct{}{})
			t.toCaller.add(time.Unix(0, at))
			return err
		})
	}
	err := calls.Wait()
	time.Sleep(time.Second)
	fmt.Printf("%d watchers of %d keys, %d events per second, %d flooders. Each watcher needs %.0f kB, and %d events should arrive.\n\n",
		t.watchers, t.keys, t.rate, t.flooders, memory, events*t.watchers/t.keys)
	table := testbed.NewTable(os.Stdout, "Delay", "Median ms", "p99 ms", "Maximum ms", "Count")
	t.toWatcher.report(table, "to the watcher")
	t.toCaller.report(table, "to the caller")
	t.toRefusal.report(table, "of a flooder's request")
	return err
}

// open sends a request for the events of a key.
func (t *watchTrial) open(ctx context.Context, key, ticket string) (*http.Response, error) {
	return httpGet(ctx, t.url+"/api/v1/watch/"+roomClass+"/"+key+"?ticket="+ticket)
}

// watch starts the watcher with a number.
func (t *watchTrial) watch(ctx context.Context, number int) error {
	key := strconv.Itoa(number % t.keys)
	ticket, err := t.client.CreateTicket(ctx, roomClass, key, limpet.TicketOptions{User: strconv.Itoa(number), Watch: true, TTL: time.Hour})
	if err != nil {
		return err
	}
	res, err := t.open(ctx, key, ticket) //nolint:bodyclose // the end of ctx closes it
	if err != nil || res.StatusCode != http.StatusOK {
		return cmp.Or(err, fmt.Errorf("watcher %d was refused", number))
	}
	go func() {
		for lines := bufio.NewScanner(res.Body); lines.Scan(); {
			if event, ok := strings.CutPrefix(lines.Text(), `data: "`); ok {
				nanos, _, _ := strings.Cut(event, " ")
				at, _ := strconv.ParseInt(nanos, 10, 64)
				t.toWatcher.add(time.Unix(0, at))
			}
		}
	}()
	return nil
}

// flood asks for a key that its valid ticket doesn't allow, until ctx ends.
func (t *watchTrial) flood(ctx context.Context) {
	ticket, _ := t.client.CreateTicket(ctx, roomClass, "own", limpet.TicketOptions{User: "flooder", Watch: true, TTL: time.Hour})
	for ctx.Err() == nil {
		began := time.Now()
		if res, err := t.open(ctx, "other", ticket); err == nil {
			_, _ = io.Copy(io.Discard, res.Body)
			_ = res.Body.Close()
			t.toRefusal.add(began)
		}
	}
}

type delays struct {
	mu   sync.Mutex
	list []float64 // in milliseconds
}

func (d *delays) add(since time.Time) {
	delay := milliseconds(time.Since(since))
	d.mu.Lock()
	defer d.mu.Unlock()
	d.list = append(d.list, delay)
}

func (d *delays) report(table testbed.Table, title string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	at := func(q float64) string { return testbed.Number(testbed.Quantile(d.list, q), 1) }
	table.Row(title, at(0.5), at(0.99), at(1), len(d.list))
}
