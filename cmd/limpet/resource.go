package main

import (
	"fmt"
	"math"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

// This file describes resources on the pages of classes, workers and keys.

func formatAmount(units float64) string { return strconv.FormatFloat(units, 'f', -1, 64) }

// describeClassResource returns "" if r is nil.
func describeClassResource(r *limpetv1.ClassResource) string {
	if r == nil {
		return ""
	}
	text := fmt.Sprintf("%s: %s of %s held", r.GetName(), formatAmount(r.GetHeld()), formatAmount(r.GetTotal()))
	if r.GetHeldByOthers() > 0 {
		text += fmt.Sprintf(", and %s by other classes", formatAmount(r.GetHeldByOthers()))
	}
	if r.GetWaitingKeys() > 0 {
		text += fmt.Sprintf("; %d key(s) wait for %s in total", r.GetWaitingKeys(), formatAmount(r.GetWaiting()))
	}
	if r.GetTooLargeKeys() > 0 {
		text += fmt.Sprintf("; %d key(s) fit no worker", r.GetTooLargeKeys())
	}
	return text
}

// showWorkerResources prints a line for each resource of a worker, and for each key that waits for room on it.
func (c *client) showWorkerResources(res *limpetv1.GetWorkerResponse) {
	for _, r := range res.GetResources() {
		use := fmt.Sprintf("%s of %s held", formatAmount(r.GetHeld()), formatAmount(r.GetTotal()))
		if r.GetTotal() == 0 {
			use = "none, so the worker gets no keys that need it"
		}
		c.printField("resource", r.GetName()+": "+use)
	}
	for _, k := range res.GetReservedFor() {
		c.printField("reserved", fmt.Sprintf("%s: %s for the waiting key %s", k.GetName(), formatAmount(k.GetAmount()), output.Key(k.GetKey())))
	}
}

// describeKeyResource returns "" if the key has no known amount.
func describeKeyResource(k *limpetv1.StickyKeyInfo) string {
	switch r := k.GetResource(); {
	case r == nil:
		return ""
	case k.GetWorker() != "":
		return fmt.Sprintf("%s: holds %s", r.GetName(), formatAmount(r.GetAmount()))
	default:
		return fmt.Sprintf("%s: needs %s; %s", r.GetName(), formatAmount(r.GetAmount()), describeResourceWait(r))
	}
}

func describeResourceWait(r *limpetv1.KeyResource) string {
	switch {
	case r.GetIsTooLarge():
		return "too large for every worker"
	case r.GetReservedWorker() != "":
		return "room is being made on " + orDash(r.GetReservedWorkerName())
	}
	return "no room is reserved yet"
}

func waitingKeyRow(r *limpetv1.KeyResource) []string {
	return []string{output.Key(r.GetKey()), formatAmount(r.GetAmount()), describeResourceWait(r)}
}

// resourceCells returns the amount that the keys of a class hold on a worker, the worker's free amount, and its total.
func resourceCells(w *limpetv1.WorkerKeySpace) []string {
	r := w.GetResource()
	if r == nil {
		return []string{"-", "-", "-"}
	}
	free := math.Round(max(0, r.GetTotal()-r.GetHeld())*limpetv1.AmountsPerUnit) / limpetv1.AmountsPerUnit
	return []string{formatAmount(w.GetAmount()), formatAmount(free), formatAmount(r.GetTotal())}
}
