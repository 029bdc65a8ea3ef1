// Command cart shows a stored class: a shopping cart for each customer.
// `go run ./examples/go-client/cart worker cart-1` starts a worker.
// `go run ./examples/go-client/cart` fills a cart.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// Item is the argument of the method add.
type Item struct {
	Name string `json:"name"`
}

// Basket is the state of one customer.
type Basket struct {
	Items []string `json:"items"`
}

// Cart is the class. The cluster stores its state and its timers.
type Cart struct {
	limpet.Stored[Basket]

	expire *limpet.Method[struct{}, struct{}]
}

// Add puts an item into the cart, and returns all items.
func (c *Cart) Add(ctx limpet.Context, item Item) ([]string, error) {
	c.State.Items = append(c.State.Items, item.Name)
	if err := c.expire.SetTimer(ctx, "expiry", 24*time.Hour, struct{}{}); err != nil {
		return nil, err
	}
	return c.State.Items, ctx.Stream([]byte("added " + item.Name))
}

// Expire deletes the cart a day after its last item.
func (c *Cart) Expire(ctx limpet.Context, _ struct{}) (struct{}, error) {
	return struct{}{}, c.Destroy(ctx)
}

func declare(c *limpet.Client) (*limpet.Class[*Cart], *limpet.Method[Item, []string]) {
	var expire *limpet.Method[struct{}, struct{}]
	carts := limpet.NewClass(c, "cart", func() *Cart { return &Cart{expire: expire} }, limpet.ClassOptions{MaxKeys: 100})
	expire = limpet.NewMethod(carts, "expire", (*Cart).Expire, limpet.WithTimerOnly())
	return carts, limpet.NewMethod(carts, "add", (*Cart).Add, limpet.WithRetries(2))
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
	carts, add := declare(c)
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
