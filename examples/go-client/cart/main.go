// Command cart shows a stateful class: a shopping cart for each customer.
// `go run ./examples/go-client/cart worker cart-1` starts a worker.
// `go run ./examples/go-client/cart` fills a cart.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// Item is the argument of the method add.
type Item struct {
	Name string `json:"name"`
}

// Cart is the state of one customer. Its store is a file.
type Cart struct {
	limpet.Instance

	folder string
	items  []string
}

type storedCart struct {
	Items    []string `json:"items"`
	LastCall string   `json:"last_call"`
}

func (c *Cart) file() string { return filepath.Join(c.folder, url.QueryEscape(c.Key)+".json") }

// Load is called when the key arrives at this worker.
func (c *Cart) Load(limpet.Context) error {
	text, err := os.ReadFile(c.file())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var stored storedCart
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	c.items, c.LastCall = stored.Items, stored.LastCall
	return err
}

// Save is called after each call of Add, and before the key leaves.
func (c *Cart) Save(limpet.Context) error {
	text, err := json.Marshal(storedCart{c.items, c.LastCall})
	if err == nil {
		err = os.MkdirAll(c.folder, 0o700)
	}
	if err == nil {
		err = os.WriteFile(c.file()+".new", text, 0o600)
	}
	if err != nil {
		return err
	}
	return os.Rename(c.file()+".new", c.file())
}

// Add puts an item into the cart, and returns all items.
func (c *Cart) Add(ctx limpet.Context, item Item) ([]string, error) {
	c.items = append(c.items, item.Name)
	return c.items, ctx.Stream([]byte("added " + item.Name))
}

func declare(c *limpet.Client, folder string) (*limpet.Class[*Cart], *limpet.Method[Item, []string]) {
	newCart := func() *Cart { return &Cart{folder: folder} }
	carts := limpet.NewClass(c, "cart", newCart, limpet.ClassOptions{MaxKeys: 100, Idle: 30 * time.Minute})
	return carts, limpet.NewMethod(carts, "add", (*Cart).Add, limpet.WithSave(), limpet.WithRetries(2))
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
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	c, err := limpet.New()
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	carts, add := declare(c, filepath.Join(os.TempDir(), "limpet-carts"))
	if len(os.Args) == 3 && os.Args[1] == "worker" {
		worker, err := limpet.NewWorker(c, os.Args[2], limpet.WithClasses(carts))
		if err != nil {
			return err
		}
		return worker.Run(ctx)
	}

	customer := rand.Text()
	if _, err := add.Call(ctx, customer, Item{"lamp"}); err != nil {
		return err
	}
	call, err := add.Start(ctx, customer, Item{"chair"})
	if err != nil {
		return err
	}
	for chunk, err := range call.Stream(ctx) {
		switch {
		case err != nil:
			return err
		case chunk.NewAttempt:
			fmt.Println("(the call starts again)")
		default:
			fmt.Println(chunk.Text)
		}
	}
	items, err := call.Result(ctx)
	fmt.Println(items)
	return err
}
