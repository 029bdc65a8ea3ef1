// Command watchers measures the watchers of keys on three nodes, on Linux: `make watch-speed`.
//
// All watchers use tickets at one follower. An event contains the time at which its method has ended, so each figure includes
// the commit. The callers' figure for the same calls shows how long that takes.
package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/devcluster"
)

const (
	className = "room"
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

type options struct {
	program                        string
	watchers, keys, rate, flooders int
	duration                       time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.program, "program", "bin/limpet", "program of the nodes")
	flag.IntVar(&o.watchers, "watchers", 5000, "number of watchers")
	flag.IntVar(&o.keys, "keys", 1000, "number of keys")
	flag.IntVar(&o.rate, "rate", 100, "events per second, for all keys together")
	flag.IntVar(&o.flooders, "flooders", 0, "connections on which one user sends requests without a pause")
	flag.DurationVar(&o.duration, "duration", 20*time.Second, "time for which events are published")
	flag.Parse()
	if err := run(&o); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// trial is one measurement with its cluster.
type trial struct {
	*options

	client *limpet.Client
	tick   *limpet.Method[struct{}, int64]
	url    string // port for browsers at the follower

	toWatcher, toCaller, toRefusal delays
}

func run(o *options) error {
	if min(o.watchers, o.keys, o.rate) < 1 || o.watchers%o.keys != 0 {
		return errors.New("-watchers, -keys and -rate must be positive, and -watchers a multiple of -keys")
	}
	dir, err := os.MkdirTemp("", "limpet-watchers")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	cluster := &devcluster.Cluster{Dir: dir, Base: devcluster.TestPort(), Nodes: 3, Program: o.program, Browsers: true}
	if _, err = cluster.Prepare(false); err != nil {
		return err
	}
	defer cluster.Stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	formed, err := cluster.Start(ctx)
	if err != nil {
		return err
	}
	follower := 0
	if cluster.Name(follower) == formed.Leader {
		follower++
	}
	t := &trial{options: o, url: cluster.BrowserPort(follower)}
	if t.client, err = limpet.New(limpet.WithToken(formed.Token)); err != nil {
		return err
	}
	rooms := limpet.NewClass(t.client, className, func() *room { return &room{} }, limpet.ClassOptions{MaxKeys: o.keys})
	t.tick = limpet.NewMethod(rooms, "tick", (*room).tick)
	worker, err := limpet.NewWorker(t.client, "rooms", limpet.WithClasses(rooms))
	if err != nil {
		return err
	}
	go func() { _ = worker.Run(ctx) }()
	return t.measure(ctx, cluster.PID(follower))
}

func (t *trial) measure(ctx context.Context, pid int) error {
	time.Sleep(time.Second) // the worker registers its class
	for key := range t.keys {
		if _, err := t.tick.Call(ctx, strconv.Itoa(key), struct{}{}); err != nil {
			return err
		}
	}
	before := residentKB(pid)
	for i := range t.watchers {
		if err := t.watch(ctx, i); err != nil {
			return err
		}
	}
	memory := (residentKB(pid) - before) / t.watchers // later, it would include the runs
	for range t.flooders {
		go t.flood(ctx)
	}
	var calls errgroup.Group
	events, began := int(t.duration.Seconds()*float64(t.rate)), time.Now()
	for i := range events {
		time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(t.rate))))
		calls.Go(func() error {
			at, err := t.tick.Call(ctx, strconv.Itoa(i%t.keys), struct{}{})
			t.toCaller.add(time.Unix(0, at))
			return err
		})
	}
	err := calls.Wait()
	time.Sleep(time.Second)
	fmt.Printf("%d watchers of %d keys, %d events per second, %d flooders\n", t.watchers, t.keys, t.rate, t.flooders)
	fmt.Printf("  to the watcher  %s; %d expected\n  to the caller   %s\n", &t.toWatcher, events*t.watchers/t.keys, &t.toCaller)
	fmt.Printf("  flood           %s\n  memory          %d kB for each watcher\n", &t.toRefusal, memory)
	return err
}

// open sends a request for the events of a key.
func (t *trial) open(ctx context.Context, key, ticket string) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, t.url+"/api/v1/watch/"+className+"/"+key+"?ticket="+ticket, http.NoBody)
	if err != nil {
		return nil, err
	}
	return http.DefaultClient.Do(r)
}

// watch starts the watcher with a number.
func (t *trial) watch(ctx context.Context, number int) error {
	key := strconv.Itoa(number % t.keys)
	ticket, err := t.client.CreateTicket(ctx, className, key, limpet.TicketOptions{User: strconv.Itoa(number), Watch: true, TTL: time.Hour})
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
func (t *trial) flood(ctx context.Context) {
	ticket, _ := t.client.CreateTicket(ctx, className, "own", limpet.TicketOptions{User: "flooder", Watch: true, TTL: time.Hour})
	for ctx.Err() == nil {
		began := time.Now()
		if res, err := t.open(ctx, "other", ticket); err == nil {
			_, _ = io.Copy(io.Discard, res.Body)
			_ = res.Body.Close()
			t.toRefusal.add(began)
		}
	}
}

// residentKB returns the resident memory of a process, or 0 if it is unknown.
func residentKB(pid int) (kB int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if match := regexp.MustCompile(`VmRSS:\s*(\d+)`).FindSubmatch(status); match != nil {
		kB, _ = strconv.Atoi(string(match[1]))
	}
	return kB
}

type delays struct {
	mu   sync.Mutex
	list []time.Duration
}

func (d *delays) add(since time.Time) {
	delay := time.Since(since)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.list = append(d.list, delay)
}

func (d *delays) String() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.list) == 0 {
		return "none"
	}
	slices.Sort(d.list)
	at := func(percent int) float64 { return d.list[(len(d.list)-1)*percent/100].Seconds() * 1000 }
	return fmt.Sprintf("median %.1f, p99 %.1f, most %.1f ms; %d in all", at(50), at(99), at(100), len(d.list))
}
