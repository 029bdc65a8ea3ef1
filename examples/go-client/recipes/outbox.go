package main

import limpet "github.com/limpet-dev/limpet/client"

// Wish is a message from a customer to the warehouse.
type Wish struct {
	Sender string `json:"sender"`
	Number int    `json:"number"`
	Item   string `json:"item"`
}

// Account is the state of a customer.
type Account struct {
	Count  int    `json:"count"`
	Outbox []Wish `json:"outbox"`
}

// Customer sends a wish only if the call that has made it completes.
type Customer struct {
	limpet.Stored[Account]

	deliver *limpet.Method[none, none]
	receive *limpet.Method[Wish, none]
}

// Buy stores a wish, and returns its number.
func (c *Customer) Buy(ctx limpet.Context, item string) (int, error) {
	c.State.Count++
	c.State.Outbox = append(c.State.Outbox, Wish{Sender: c.Key, Number: c.State.Count, Item: item})
	return c.State.Count, c.deliver.SetTimer(ctx, "deliver", 0, none{})
}

// Deliver is the method of the timer. It sends the oldest wish.
func (c *Customer) Deliver(ctx limpet.Context, _ none) (none, error) {
	if len(c.State.Outbox) == 0 {
		return none{}, nil
	}
	if _, err := c.receive.Call(ctx, "main", c.State.Outbox[0]); err != nil {
		return none{}, err
	}
	if c.State.Outbox = c.State.Outbox[1:]; len(c.State.Outbox) > 0 {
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

// Receive stores a wish, unless it is a repeat.
func (w *Warehouse) Receive(_ limpet.Context, wish Wish) (none, error) {
	if wish.Number > w.State.Latest[wish.Sender] {
		w.State.Latest[wish.Sender] = wish.Number
		w.State.Items = append(w.State.Items, wish.Item)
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
	deliver = limpet.NewMethod(customers, "deliver", (*Customer).Deliver)
	limpet.NewMethod(customers, "buy", (*Customer).Buy)
	return customers, warehouses
}
