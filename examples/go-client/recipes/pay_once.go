package main

import (
	"context"
	"fmt"

	limpet "github.com/limpet-dev/limpet/client"
)

// Bank charges a customer for an order.
type Bank func(ctx context.Context, order string, cents int) error

func askBank(_ context.Context, order string, cents int) error {
	fmt.Printf("charging %d cents for %s\n", cents, order) // call your payment service here
	return nil
}

// Payment is the state of an order.
type Payment struct {
	Status string `json:"status"`
}

// SetDefaults sets the state of a new key.
func (p *Payment) SetDefaults() { p.Status = "new" }

// Order charges its customer at most once. Its key is the order's ID.
type Order struct {
	limpet.Stored[Payment]

	bank   Bank
	charge *limpet.Method[int, none]
}

// Pay begins the payment, and returns its status. A second call changes nothing.
func (o *Order) Pay(ctx limpet.Context, cents int) (string, error) {
	if o.State.Status != "new" {
		return o.State.Status, nil
	}
	o.State.Status = "paying"
	return o.State.Status, o.charge.SetTimer(ctx, "charge", 0, cents)
}

// Charge is the method of the timer. It runs when the status "paying" is stored.
func (o *Order) Charge(ctx limpet.Context, cents int) (none, error) {
	if o.State.Status != "paying" { // anybody with a token can call this method too
		return none{}, nil
	}
	_, err := limpet.Step(ctx, "bank", func(ctx context.Context) (none, error) {
		return none{}, o.bank(ctx, o.Key, cents)
	}, limpet.AtMostOnce())
	o.State.Status = "paid"
	if err != nil { // the bank has failed, or the worker has died during the step
		o.State.Status = "unknown"
	}
	return none{}, nil
}

func declareOrders(client *limpet.Client, bank Bank) *limpet.Class[*Order] {
	var charge *limpet.Method[int, none]
	orders := limpet.NewClass(client, "order", func() *Order { return &Order{bank: bank, charge: charge} }, limpet.ClassOptions{})
	charge = limpet.NewMethod(orders, "charge", (*Order).Charge)
	limpet.NewMethod(orders, "pay", (*Order).Pay)
	return orders
}
