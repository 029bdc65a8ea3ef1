// Command browser shows sticky keys with browsers that stay logged in between runs.
// `go run ./examples/go-client/browser worker browser-1` starts a worker.
// `go run ./examples/go-client/browser` uses a browser in several runs.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// Visit is the input of a run.
type Visit struct {
	Session string `json:"session"`
	Page    string `json:"page"`
}

// Browser is a fake browser that is logged in.
type Browser struct {
	Pages []string `json:"pages"`
	fence int64
}

func main() {
	if err := run(); err != nil {
		slog.Error("the example has failed", "error", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := limpet.New()
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	visit, keySpace := declare(c)
	if len(os.Args) == 3 && os.Args[1] == "worker" {
		worker, err := limpet.NewWorker(c, os.Args[2], limpet.WithWorkflows(visit), keySpace)
		if err != nil {
			return err
		}
		return worker.Run(ctx)
	}
	session := rand.Text()
	for _, page := range []string{"/orders", "/orders/17", "/logout"} {
		var opts []limpet.RunOption
		if page == "/logout" {
			opts = append(opts, limpet.WithRunRelease())
		}
		browser, err := visit.Run(ctx, Visit{session, page}, opts...)
		if err != nil {
			return err
		}
		fmt.Println(strings.Join(browser.Pages, " "))
	}
	return nil
}

// declare returns the task, and the option for its worker.
func declare(c *limpet.Client) (*limpet.StandaloneTask[Visit, *Browser], limpet.WorkerOption) {
	var browsers sync.Map // in the memory of this worker, by session
	visit := limpet.NewStandaloneTask(c, "visit", func(ctx limpet.Context, in Visit) (*Browser, error) {
		key, _ := limpet.StickyKeyOf(ctx)
		stored, _ := browsers.Load(key.Key)
		browser, ok := stored.(*Browser)
		if !ok || browser.fence != key.Fence { // missing or stale
			browser = &Browser{Pages: []string{"/login"}, fence: key.Fence}
			browsers.Store(key.Key, browser)
		}
		browser.Pages = append(browser.Pages, in.Page)
		return browser, nil
	}, limpet.WithStickyKey("browser", "input.session"))

	free := func(_ context.Context, key limpet.FreedKey) error {
		browsers.Delete(key.Key)
		return nil
	}
	return visit, limpet.WithKeySpace("browser", limpet.KeySpace{Max: 20, Idle: time.Hour, Free: free})
}
