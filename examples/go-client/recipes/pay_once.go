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
	Cents  int    `json:"cents"`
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
	if cents < 1 || cents > 1_000_000 {
		return "", &limpet.AppError{Code: "bad_amount", Message: "The amount must be from 1 to 1,000,000 cents."}
	}
	if o.State.Status == "new" {
		o.State = Payment{Status: "paying", Cents: cents}
		return o.State.Status, o.charge.SetTimer(ctx, "charge", 0, cents)
	}
	if cents != o.State.Cents {
		return "", &limpet.AppError{Code: "other_amount", Message: fmt.Sprintf("The payment is for %d cents.", o.State.Cents)}
	}
	return o.State.Status, nil
}

// Charge runs when the status "paying" is stored. Only the timer can call it: another caller would have new steps, and pay again.
func (o *Order) Charge(ctx limpet.Context, cents int) (none, error) {
	_, err := limpet.Step(ctx, "bank", func(ctx context.Context) (none, error) {
		return none{}, o.bank(ctx, o.Key, cents)
	}, limpet.AtMostOnce())
	o.State.Status = "paid"
	if err != nil { // the bank has failed, or the worker has died during the step
		ctx.Log("ask the bank about the order %s: %v", o.Key, err)
		o.State.Status = "unknown"
	}
	return none{}, nil
}

func declareOrders(client *limpet.Client, bank Bank) *limpet.Class[*Order] {
	var charge *limpet.Method[int, none]
	orders := limpet.NewClass(client, "order", func() *Order { return &Order{bank: bank, charge: charge} }, limpet.ClassOptions{})
	charge = limpet.NewMethod(orders, "charge", (*Order).Charge, limpet.WithTimerOnly())
	limpet.NewMethod(orders, "pay", (*Order).Pay)
	return orders
}
