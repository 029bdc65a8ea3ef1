package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"slices"

	limpet "github.com/limpet-dev/limpet/client"
)

const (
	batch        = 100 // wishes in one call of the warehouse
	maxWishBytes = 100 // of an item, and of a sender
)

// Wish is a message from a customer to the warehouse.
type Wish struct {
	Sender string `json:"sender"`
	Number int    `json:"number"`
	Item   string `json:"item"`
}

// Account is the state of a customer.
type Account struct {
	// Sender is random, so that no other sender has the same numbers.
	Sender string `json:"sender"`
	Count  int    `json:"count"`
	Outbox []Wish `json:"outbox"`
}

// Customer sends a wish only if the call that has made it completes.
type Customer struct {
	limpet.Stored[Account]

	deliver *limpet.Method[none, none]
	receive *limpet.Method[[]Wish, none]
}

// Buy stores a wish, and returns its number.
func (c *Customer) Buy(ctx limpet.Context, item string) (int, error) {
	if len(item) > maxWishBytes {
		return 0, &limpet.AppError{Code: "too_long", Message: "An item can have 100 bytes."}
	}
	if len(c.State.Outbox) == 0 { // otherwise, the timer is set, and must keep its place in the key's line
		if err := c.deliver.SetTimer(ctx, "deliver", 0, none{}); err != nil {
			return 0, err
		}
	}
	c.State.Sender = cmp.Or(c.State.Sender, rand.Text())
	c.State.Count++
	c.State.Outbox = append(c.State.Outbox, Wish{Sender: c.State.Sender, Number: c.State.Count, Item: item})
	return c.State.Count, nil
}

// Deliver is the method of the timer. It sends the oldest wishes.
func (c *Customer) Deliver(ctx limpet.Context, _ none) (none, error) {
	n := min(len(c.State.Outbox), batch)
	_, err := c.receive.Call(ctx, "main", c.State.Outbox[:n])
	if failed, ok := errors.AsType[*limpet.RunError](err); ok && failed.Code == limpet.CodeNotRecorded {
		n = 0 // the outcome of an earlier try's call is gone, so a new timer sends the batch again
	} else if err != nil {
		return none{}, err
	}
	if c.State.Outbox = c.State.Outbox[n:]; len(c.State.Outbox) > 0 {
		return none{}, c.deliver.SetTimer(ctx, "deliver", 0, none{})
	}
	return none{}, nil
}

// Shelf is the state of a warehouse.
type Shelf struct {
	Items []string `json:"items"`
	// Latest has the latest number of each sender.
	Latest map[string]int `json:"latest"`
}

// Warehouse receives wishes.
type Warehouse struct{ limpet.Stored[Shelf] }

// Receive stores the wishes that aren't repeats.
func (w *Warehouse) Receive(_ limpet.Context, wishes []Wish) (none, error) {
	isTooLong := func(wish Wish) bool { return max(len(wish.Sender), len(wish.Item)) > maxWishBytes }
	if len(wishes) > batch || slices.ContainsFunc(wishes, isTooLong) {
		return none{}, &limpet.AppError{Code: "too_long", Message: "A call can have 100 wishes, with texts of 100 bytes."}
	}
	for _, wish := range wishes {
		if wish.Number > w.State.Latest[wish.Sender] {
			w.State.Latest[wish.Sender] = wish.Number
			w.State.Items = append(w.State.Items, wish.Item)
		}
	}
	return none{}, nil
}

// Show returns the items of all wishes.
func (w *Warehouse) Show(limpet.Context, none) ([]string, error) { return w.State.Items, nil }

func declareShop(client *limpet.Client) (*limpet.Class[*Customer], *limpet.Class[*Warehouse]) {
	warehouses := limpet.NewClass(client, "warehouse", func() *Warehouse { return &Warehouse{} }, limpet.ClassOptions{})
	receive := limpet.NewMethod(warehouses, "receive", (*Warehouse).Receive)
	limpet.NewMethod(warehouses, "show", (*Warehouse).Show)

	var deliver *limpet.Method[none, none]
	newCustomer := func() *Customer { return &Customer{deliver: deliver, receive: receive} }
	customers := limpet.NewClass(client, "customer", newCustomer, limpet.ClassOptions{})
	deliver = limpet.NewMethod(customers, "deliver", (*Customer).Deliver, limpet.WithTimerOnly())
	limpet.NewMethod(customers, "buy", (*Customer).Buy)
	return customers, warehouses
}
